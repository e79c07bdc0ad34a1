<script lang="ts">
  import Notice from "./Notice.svelte";

  const { nodes = [] }: { nodes?: string[] } = $props();
</script>

{#if nodes.length}<Notice>No answer from {nodes.join(", ")}. This list may be incomplete.</Notice>{/if}
