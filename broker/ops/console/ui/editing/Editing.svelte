<!-- @component Hides its controls from viewers, who can change nothing. -->
<script lang="ts">
  import type { Snippet } from "svelte";
  import { hasRole } from "../lib/session.svelte";

  const { children }: { children: Snippet } = $props();
</script>

{#if hasRole("operator", "policies")}{@render children()}{/if}
