<!-- @component Chooses what to read. Nothing is read until the form is submitted. -->
<script lang="ts">
  import type { Source } from "../api/data";
  import Field from "../components/Field.svelte";
  import Position from "../components/Position.svelte";
  import { Form } from "../lib/form";
  import type { Params } from "../lib/query";

  const { kind, onseek }: { kind: Source["kind"]; onseek: (cursor: Params, scope: Params) => void } = $props();
  const FILTERS = { stream: "Subject filter", bucket: "Key filter", retained: "Topic filter" };
  const position = $derived(kind === "topic" ? "Offset" : "Sequence");
  let start = $state("newest");

  function submit(event: SubmitEvent) {
    const form = new Form(event);
    onseek(
      { position: start === "oldest" ? "0" : form.text("position"), time: form.time("time") },
      { partition: form.text("partition"), filter: form.text("filter") },
    );
  }
</script>

<form class="row" onsubmit={submit}>
  <Field
    name="start"
    label="Start at"
    options={{ newest: "Newest", oldest: "Oldest", time: "Time", position }}
    bind:value={start}
  />
  <Position choice={start} label={position} />
  {#if kind === "topic"}<Field name="partition" label="Partition" placeholder="All" size={6} integer />
  {:else if kind !== "queue"}<Field
      name="filter"
      label={FILTERS[kind]}
      placeholder={kind === "retained" ? "#" : ">"}
    />{/if}
  <button>Read</button>
</form>

<style>
  form {
    flex: auto;
    align-items: end;
  }
</style>
