<script lang="ts">
  import Publish from "../actions/Publish.svelte";
  import type { EntryKind } from "../api/data";
  import Field from "../components/Field.svelte";
  import Heading from "../components/Heading.svelte";
  import Icon from "../components/Icon.svelte";
  import Sharing from "../flow/Sharing.svelte";
  import Suggestions from "../flow/Suggestions.svelte";
  import FlowView from "../flow/FlowView.svelte";
  import { Form } from "../lib/form";
  import { ENTRY_KINDS } from "../lib/protocols";
  import { navigate, route } from "../lib/route.svelte";

  const { name, key, headers } = route.params;
  const shownKind = (route.params.kind ?? "subject") as EntryKind;
  const EXAMPLES = {
    subject: "orders.eu.created",
    mqtt: "sensors/dock/temperature",
    topic: "orders",
    exchange: "amq.topic",
    queue: "jobs",
  };
  let kind = $state(shownKind);

  function submit(event: SubmitEvent) {
    const form = new Form(event);
    navigate("flow", { kind, name: form.text("name"), key: form.text("key"), headers: form.text("headers") });
  }
</script>

<Heading title="Flow" about="Follow a message through every protocol, with live rates and lag.">
  {#if name}<Publish kind={shownKind} {name} {key} />{/if}
</Heading>
<form class="row" onsubmit={submit}>
  <Field name="kind" label="Published to" options={ENTRY_KINDS} bind:value={kind} />
  <div class="name"><Field name="name" label="Name" value={name} placeholder={EXAMPLES[kind]} required /></div>
  {#if kind === "exchange"}
    <Field name="key" label="Routing key" value={key} />
    <Field name="headers" label="Headers (JSON)" value={headers} placeholder="Optional" />
  {:else if kind === "topic"}<Field name="key" label="Record key" value={key} placeholder="Optional" />{/if}
  <button class={{ primary: !name }}><Icon name="flow" />Show flow</button>
</form>
{#if name}<FlowView entry={{ kind: shownKind, name, key, headers }} />{:else}<Suggestions /><Sharing />{/if}

<style>
  form {
    align-items: end;
  }
  .name {
    flex: 1 12rem;
  }
</style>
