<script lang="ts">
  import type { Snippet } from "svelte";
  import type { Cell } from "../lib/cells";
  import Value from "./Value.svelte";

  const { title, about, children }: { title: string; about: Cell; children?: Snippet } = $props();
</script>

<svelte:head><title>{title} · Mainstem</title></svelte:head>
<header class="row">
  <div>
    <h1>{title}</h1>
    <p class="muted"><Value cell={about} /></p>
  </div>
  {@render children?.()}
</header>

<style>
  div {
    flex: 1 20rem;
  }
  p {
    margin: 3px 0 4px;
  }
</style>
