<!-- @component Warns that saving can discard messages, and says why. -->
<script lang="ts">
  import Notice from "../components/Notice.svelte";

  const { reasons }: { reasons: (string | false)[] } = $props();
  const text = $derived(reasons.filter(Boolean).join(" "));
</script>

{#if text}<Notice><strong>Saving can delete messages for good.</strong> {text}</Notice>{/if}
