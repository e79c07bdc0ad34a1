<!-- @component Chooses what to read or search for. Nothing is read until the form is submitted. -->
<script lang="ts">
  import { untrack } from "svelte";
  import type { Source } from "../api/data";
  import Field from "../components/Field.svelte";
  import Icon from "../components/Icon.svelte";
  import Position from "../components/Position.svelte";
  import { Form, inputTime } from "../lib/form";
  import { zone } from "../lib/format";
  import { CONDITIONS, type Selection } from "./selection";

  const {
    kind,
    selection,
    onseek,
  }: { kind: Source["kind"]; selection: Selection; onseek: (selection: Selection) => void } = $props();
  const FILTERS = { stream: "Subject filter", bucket: "Key filter", retained: "Topic filter" };
  const KEYS = { stream: "Subject or key", topic: "Key", queue: "Routing key", bucket: "Key", retained: "Topic" };
  const TIME = { type: "datetime-local", step: "any", max: "9999-12-31T00:00" } as const;
  const position = $derived(kind === "topic" ? "Offset" : "Sequence");
  const conditions = $derived(CONDITIONS.filter((name) => selection[name]).length);
  const initial = untrack(() => selection);
  let start = $state(startOf(initial));
  let text = $state(initial.text);
  let open = $state(untrack(() => conditions > 0));

  function startOf({ position, time }: Selection) {
    if (position) return position === "0" ? "oldest" : "position";
    return time ? "time" : "newest";
  }

  function submit(event: SubmitEvent) {
    const form = new Form(event);
    onseek({
      ...Object.fromEntries(
        ["partition", "filter", "text", "key", "header", "field"].map((name) => [name, form.text(name)]),
      ),
      ...Object.fromEntries(["time", "since", "until"].map((name) => [name, form.time(name)])),
      position: start === "oldest" ? "0" : form.text("position"),
    });
  }
</script>

<form onsubmit={submit}>
  <div class="text">
    <Field name="text" label="Contains" type="search" placeholder="Text in a value, key or header" bind:value={text} />
  </div>
  <Field
    name="start"
    label="Start at"
    options={{ newest: "Newest", oldest: "Oldest", time: "Time", position }}
    bind:value={start}
  />
  <Position choice={start} label={position} {initial} />
  {#if kind === "topic"}
    <Field name="partition" label="Partition" placeholder="All" size={6} value={initial.partition} integer />
  {:else if kind !== "queue"}
    <Field
      name="filter"
      label={FILTERS[kind]}
      placeholder={kind === "retained" ? "#" : ">"}
      size={14}
      value={initial.filter}
    />
  {/if}
  <button type="button" aria-expanded={open} onclick={() => (open = !open)}>
    Conditions{conditions ? ` (${conditions})` : ""}<Icon name={open ? "up" : "down"} />
  </button>
  <button class="submit">{text || open ? "Search" : "Read"}</button>
  <div class={["conditions card padded row", { closed: !open }]}>
    <Field name="key" label={KEYS[kind]} hint="The exact text" value={initial.key} />
    <Field name="header" label="Header" placeholder="trace-id=7f3a" hint="Name, or name=value" value={initial.header} />
    <Field
      name="field"
      label="Field of the value"
      placeholder="customer.id=42"
      hint="Path, or path=value"
      value={initial.field}
    />
    <Field name="since" label="From ({zone()})" {...TIME} value={inputTime(initial.since)} />
    <Field name="until" label="Before ({zone()})" {...TIME} value={inputTime(initial.until)} />
  </div>
</form>

<style>
  /* The fields share a row with the browser's other tools, and the conditions go below them all. */
  form {
    display: contents;
  }
  .text {
    flex: 1 1 12rem;
  }
  .submit {
    min-width: 4.5rem;
    margin-right: 16px;
  }
  .conditions {
    flex-basis: 100%;
    order: 1;
    align-items: start;
    gap: 12px;
    margin-top: 4px;
    > :global(:nth-child(-n + 3)) {
      flex: 1 1 10rem;
    }
    &.closed {
      display: none;
    }
  }
</style>
