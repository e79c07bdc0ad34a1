<!-- @component Reads the messages of any source without consuming them. -->
<script lang="ts">
  import { untrack } from "svelte";
  import Import from "../actions/Import.svelte";
  import Replay from "../actions/Replay.svelte";
  import { api } from "../api/client";
  import type { Message, Source } from "../api/data";
  import Empty from "../components/Empty.svelte";
  import Icon from "../components/Icon.svelte";
  import Loaded from "../components/Loaded.svelte";
  import Notice from "../components/Notice.svelte";
  import Warnings from "../components/Warnings.svelte";
  import { plural } from "../lib/format";
  import { live } from "../lib/live.svelte";
  import Inspector from "./Inspector.svelte";
  import Progress from "./Progress.svelte";
  import { Reader } from "./reader.svelte";
  import Rows from "./Rows.svelte";
  import Seek from "./Seek.svelte";
  import { loadSelection, saveSelection, type Selection, toParams } from "./selection";

  const { kind, name }: Source = $props();
  const source = untrack(() => ({ kind, name }));
  const reader = new Reader(source);
  let selection = $state.raw(loadSelection());
  /** Changing it resets the form to `selection`. */
  let resets = $state(0);
  let selected = $state.raw<Message>();
  const { cursor, scope } = $derived(toParams(selection));
  const newestFirst = $derived(!cursor.position && !cursor.time);
  untrack(() => reader.seek(cursor, scope));

  function seek(chosen: Selection) {
    saveSelection((selection = chosen));
    reader.seek(cursor, scope);
  }

  function clearSearch() {
    const { position, time, partition, filter } = selection;
    seek({ position, time, partition, filter });
    resets++;
  }

  function toggleTail() {
    const tailing = !reader.tailing;
    if (tailing) seek({ ...selection, position: undefined, time: undefined });
    reader.tailing = tailing;
  }

  // A replay or purge may have removed the selected message.
  $effect(() => {
    if (live.changes) selected = undefined;
  });
</script>

<div class="tools row">
  {#key resets}<Seek {kind} {selection} onseek={seek} />{/key}
  <button aria-pressed={reader.tailing} onclick={toggleTail}>
    <Icon name={reader.tailing ? "pause" : "play"} />Tail
  </button>
  {#if name && kind === "queue" && reader.data?.items.some((message) => message.dead_letter)}<Replay
      queue={name}
    />{/if}
  {#if reader.data?.unavailable_partitions}
    <button disabled title="A partition has no leader. Choose one of the others to export it.">Export</button>
  {:else}
    <a
      class="button"
      download
      href={api("messages/export", { ...source, ...scope, ...cursor })}
      title="Download all matching messages as NDJSON"
    >
      Export
    </a>
  {/if}
  <Import {kind} {name} />
</div>
<div class="columns top">
  <section class="card" aria-label="Messages">
    <Loaded resource={reader}>
      {#snippet content({ items, previous, next, more, restricted, scan, warnings, unavailable_partitions })}
        {#if scan && !reader.tailing}<Progress {reader} {scan} onclear={clearSearch} />{/if}
        <Warnings {warnings} />
        {#if restricted}<Notice tone="muted">Your permissions may hide some messages.</Notice>{/if}
        {#if reader.skipped}<Notice>Messages arrived faster than the tail shows them, so it skipped ahead.</Notice>{/if}
        {#if items.length}
          <Rows {kind} messages={newestFirst ? items.toReversed() : items} bind:selected />
        {:else if reader.tailing}
          <Empty icon="message" title="Waiting for messages" hint="Stored messages appear here within a second." />
        {:else if unavailable_partitions && !previous && !more}
          <Empty title="No {scan ? 'matches' : 'messages'} in the available partitions" />
        {:else if scan}
          <Empty
            title={scan.remaining === "0" ? "No matches" : "No matches yet"}
            hint={scan.remaining === "0" ? "No message in this range meets all conditions." : undefined}
          />
        {:else}
          <Empty
            icon="message"
            title="No messages here"
            hint={previous || more
              ? "Continue with Older or Newer."
              : "Publish one, or turn on Tail to watch for new ones."}
          />
        {/if}
        <footer class="row">
          <small class="grow">
            {plural(items.length, "message")}, {newestFirst ? "newest" : "oldest"} first. Browsing consumes nothing.
          </small>
          <button disabled={!previous || reader.searching} onclick={() => reader.seek({ before: previous })}>
            Older
          </button>
          <button disabled={!more || reader.searching} onclick={() => reader.seek({ after: next })}>Newer</button>
        </footer>
      {/snippet}
    </Loaded>
  </section>
  {#if selected}{#key selected}<Inspector
        {source}
        preview={selected}
        onclose={() => (selected = undefined)}
      />{/key}{/if}
</div>

<style>
  .tools {
    align-items: end;
  }
</style>
