<script lang="ts">
  import Publish from "../actions/Publish.svelte";
  import Empty from "../components/Empty.svelte";
  import Field from "../components/Field.svelte";
  import Heading from "../components/Heading.svelte";
  import Icon from "../components/Icon.svelte";
  import { Form } from "../lib/form";
  import { href, navigate, route } from "../lib/route.svelte";
  import Watch from "../messages/Watch.svelte";

  const { filter } = route.params;
  const watched = route.params.kind === "mqtt" ? "mqtt" : "subject";
  let kind = $state(watched);

  function submit(event: SubmitEvent) {
    const form = new Form(event);
    navigate("live", { kind, filter: form.text("filter") });
  }
</script>

<Heading title="Live view" about="Watch messages as they are published, through any node and protocol.">
  <Publish kind={watched} name={filter && !/[*>+#]/.test(filter) ? filter : undefined} />
</Heading>
<form class="row" onsubmit={submit}>
  <Field name="kind" label="Syntax" options={{ subject: "NATS subject", mqtt: "MQTT filter" }} bind:value={kind} />
  <div class="grow">
    <Field
      name="filter"
      label="Filter"
      value={filter}
      placeholder={kind === "mqtt" ? "sensors/+/temperature" : "orders.>"}
      required
    />
  </div>
  <button><Icon name="live" />Watch</button>
</form>
{#if filter}<Watch kind={watched} {filter} />{:else}
  <div class="card">
    <Empty
      icon="live"
      title="Enter a subject or MQTT filter"
      hint="Wildcards work, and messages need not be stored. Watching changes nothing for publishers and consumers."
    >
      <a class="button" href={href("live", { kind, filter: kind === "mqtt" ? "#" : ">" })}>Watch everything</a>
    </Empty>
  </div>
{/if}

<style>
  form {
    align-items: end;
  }
</style>
