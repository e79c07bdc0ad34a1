<script lang="ts">
  import Notice from "../components/Notice.svelte";
  import { unconfirmed } from "./change.svelte";
</script>

{#if unconfirmed.nodes.length}
  <Notice>
    The last change is saved, but was not confirmed by {unconfirmed.nodes.join(", ")}. A node applies it when it
    returns.
    <button class="plain" onclick={() => (unconfirmed.nodes = [])}><u>Dismiss</u></button>
  </Notice>
{/if}
