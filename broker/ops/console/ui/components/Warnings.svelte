<script lang="ts">
  import { capitalize } from "../lib/format";
  import Notice from "./Notice.svelte";

  const { warnings = [] }: { warnings?: string[] } = $props();
</script>

{#each warnings as warning, index (index)}<Notice>{capitalize(warning)}</Notice>{/each}
