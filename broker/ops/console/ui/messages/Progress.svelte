<!-- @component How far a search has got, with the buttons that cancel, continue and clear it. -->
<script lang="ts">
  import type { Scan } from "../api/data";
  import Notice from "../components/Notice.svelte";
  import { bytes, plural } from "../lib/format";
  import type { Reader } from "./reader.svelte";

  const { reader, scan, onclear }: { reader: Reader; scan: Scan; onclear: () => void } = $props();
  const remaining = $derived(Number(scan.remaining));
  const percent = $derived(Math.floor((100 * Number(scan.positions)) / (Number(scan.positions) + remaining)));
  const status = $derived.by(() => {
    if (reader.searching) return `Searching… ${percent}%`;
    if (!remaining) return reader.data?.unavailable_partitions ? "Search incomplete" : "Search complete";
    return reader.cancelled ? `Cancelled at ${percent}%` : "This page of matches is full";
  });
</script>

<header class="row">
  <strong role="status">{status}</strong>
  <span class="muted grow">Scanned {plural(scan.messages, "message")}, {bytes(scan.bytes)}</span>
  {#if reader.searching}
    <div class="bar" role="progressbar" aria-label="Search progress" aria-valuenow={percent}>
      <span style:width="{percent}%"></span>
    </div>
    <button onclick={() => (reader.cancelled = true)}>Cancel</button>
  {:else}
    <button class="quiet" onclick={onclear}>Clear search</button>
    {#if reader.cancelled && remaining}<button onclick={() => (reader.cancelled = false)}>Continue</button>{/if}
  {/if}
</header>
{#if scan.undecoded}
  <Notice>{plural(scan.undecoded, "message")} could not be decoded, so the search may have missed some.</Notice>
{/if}

<style>
  header {
    column-gap: 12px;
    font-variant-numeric: tabular-nums;
  }
  strong {
    font-weight: 600;
  }
  .bar {
    flex: 0 1 16rem;
    height: 6px;
    overflow: clip;
    border-radius: 3px;
    background: var(--line);
    span {
      display: block;
      height: 100%;
      background: var(--accent);
      transition: width 0.3s;
    }
  }
</style>
