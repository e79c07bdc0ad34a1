<!-- @component Shows the messages of a subject or MQTT filter as they are published. -->
<script lang="ts">
  import { untrack } from "svelte";
  import type { Message } from "../api/data";
  import Empty from "../components/Empty.svelte";
  import Icon from "../components/Icon.svelte";
  import Loaded from "../components/Loaded.svelte";
  import Missing from "../components/Missing.svelte";
  import Notice from "../components/Notice.svelte";
  import Value from "../components/Value.svelte";
  import Warnings from "../components/Warnings.svelte";
  import { badge } from "../lib/cells";
  import { count, plural } from "../lib/format";
  import { live } from "../lib/live.svelte";
  import Inspector from "./Inspector.svelte";
  import Rows from "./Rows.svelte";
  import { MAX_ROWS, Watcher } from "./watcher.svelte";

  const { kind, filter }: { kind: string; filter: string } = $props();
  const watcher = new Watcher(untrack(() => ({ kind, filter })));
  let selected = $state.raw<Message>();

  function status() {
    if (watcher.error) return badge("Reconnecting", "warning");
    return watcher.paused || live.paused ? badge("Paused", "warning") : badge("Live", "good");
  }

  function clear() {
    watcher.clear();
    selected = undefined;
  }
</script>

<div class="columns top">
  <section class="card" aria-label="Messages">
    <Loaded resource={watcher}>
      {#snippet content({ missing, restricted, warnings })}
        <header class="row">
          <Value cell={status()} />
          <span class="grow muted">
            {plural(watcher.received, "message")}{#if watcher.skippedInPause}, and {count(watcher.skippedInPause)} skipped
              while paused{/if}
          </span>
          <button onclick={() => (watcher.paused = !watcher.paused)}>
            <Icon name={watcher.paused ? "play" : "pause"} />{watcher.paused ? "Resume" : "Pause"}
          </button>
          <button onclick={clear}>Clear</button>
        </header>
        <Missing nodes={missing} />
        <Warnings {warnings} />
        {#if restricted}<Notice tone="muted">Your permissions may hide some messages.</Notice>{/if}
        {#if watcher.gap}<Notice>The view was interrupted, and may have missed messages.</Notice>{/if}
        {#if watcher.skipped}<Notice>
            Skipped {plural(watcher.skipped, "message")} that arrived faster than the view shows them. Try a narrower filter.
          </Notice>{/if}
        {#if watcher.messages.length}
          <Rows
            kind={kind === "mqtt" ? "retained" : "stream"}
            position="No."
            messages={watcher.messages}
            bind:selected
          />
          <footer>
            <small>Newest first. The view keeps the last {MAX_ROWS} messages, and consumes nothing.</small>
          </footer>
        {:else}
          <Empty
            icon="live"
            title="Waiting for messages"
            hint="What is published to {filter} from now on appears here."
          />
        {/if}
      {/snippet}
    </Loaded>
  </section>
  {#if selected}{#key selected}<Inspector preview={selected} onclose={() => (selected = undefined)} />{/key}{/if}
</div>
