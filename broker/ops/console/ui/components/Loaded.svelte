<!-- @component Shows the loading and error states of a resource, and its content once it has data. -->
<script lang="ts" generics="T">
  import type { Snippet } from "svelte";
  import type { ApiError } from "../api/client";
  import { live } from "../lib/live.svelte";
  import Empty from "./Empty.svelte";
  import Notice from "./Notice.svelte";

  const { resource, content }: { resource: { data: T | undefined; error?: ApiError }; content: Snippet<[T]> } =
    $props();
  const TITLES: Record<number, string> = { 400: "Check your input", 403: "Access denied", 404: "Not found" };
</script>

{#if resource.data !== undefined}
  {#if resource.error}<Notice>Showing the last known state. {resource.error.message}</Notice>{/if}
  {@render content(resource.data)}
{:else if resource.error}
  <div role="alert">
    <Empty
      icon="alert"
      title={TITLES[resource.error.status] ?? "Could not load this view"}
      hint={resource.error.message}
    >
      <button onclick={() => live.changes++}>Try again</button>
    </Empty>
  </div>
{:else}
  <div class="stack padded" role="progressbar" aria-label="Loading">
    {#each [40, 90, 75, 60] as width (width)}<span style:width="{width}%"></span>{/each}
  </div>
{/if}

<style>
  span {
    height: 16px;
    border-radius: 5px;
    background: var(--line);
    animation: pulse 0.9s infinite alternate;
  }
  @keyframes pulse {
    from {
      opacity: 0.2;
    }
  }
</style>
