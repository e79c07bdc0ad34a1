<script lang="ts">
  import type { Message, Source } from "../api/data";
  import Value from "../components/Value.svelte";
  import { badge } from "../lib/cells";
  import { bytes, time, zone } from "../lib/format";
  import { messageId, summary } from "./data";

  let {
    kind,
    position = kind === "topic" ? "Offset" : "Sequence",
    messages,
    selected = $bindable(),
  }: { kind: Source["kind"]; position?: string; messages: Message[]; selected?: Message } = $props();
  const ADDRESS = { stream: "Subject", topic: "Key", queue: "Routing key", bucket: "Key", retained: "Topic" };
</script>

<div class="scroll">
  <table>
    <thead>
      <tr>
        <th>{position}</th>
        <th>Time ({zone()})</th>
        <th>{ADDRESS[kind]}</th>
        <th>Value</th>
        {#if !selected}<th class="numeric">Size</th>{/if}
      </tr>
    </thead>
    <tbody>
      {#each messages as message (messageId(message) + message.time)}
        {const id = $derived(messageId(message))}
        <tr data-row class={{ selected: selected && messageId(selected) === id }} onclick={() => (selected = message)}>
          <td><button class="plain" aria-label="Open message {id}">{id}</button></td>
          <td class="time muted">{time(message.time).slice(selected ? 11 : 0)}</td>
          <td class="address clip"><code>{kind === "topic" ? summary(message.key) : message.address}</code></td>
          <td class="preview clip">
            {#if message.dead_letter}<Value
                cell={badge(`${message.dead_letter.reason} ×${message.dead_letter.count}`, "warning")}
              />{/if}
            <code>{summary(message.value)}</code>
          </td>
          {#if !selected}<td class="numeric muted">{bytes(message.value?.size)}</td>{/if}
        </tr>
      {/each}
    </tbody>
  </table>
</div>

<style>
  .scroll {
    max-height: max(20rem, 100vh - 27.5rem);
  }
  th {
    position: sticky;
    top: 0;
  }
  td {
    padding-block: 7px;
    cursor: pointer;
  }
  button.plain {
    color: var(--accent);
    font-weight: 500;
  }
  button.plain,
  .time {
    font-variant-numeric: tabular-nums;
  }
  .selected {
    background: var(--accent-soft);
  }
  .address {
    max-width: 14rem;
  }
  .preview {
    width: 100%;
    max-width: 0;
  }
</style>
