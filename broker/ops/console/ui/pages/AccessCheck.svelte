<script lang="ts">
  import { api, asError, post } from "../api/client";
  import Field from "../components/Field.svelte";
  import Heading from "../components/Heading.svelte";
  import Icon from "../components/Icon.svelte";
  import Notice from "../components/Notice.svelte";
  import AccountField from "../identity/AccountField.svelte";
  import { Form } from "../lib/form";
  import { capitalize } from "../lib/format";
  import { route } from "../lib/route.svelte";

  const RESOURCES = {
    subject: "Subject",
    mqtt_topic: "MQTT topic",
    queue: "Queue",
    exchange: "Exchange",
    topic: "Kafka topic",
    group: "Kafka group",
    transactional_id: "Transactional ID",
  };
  const ACTIONS = { publish: "Publish", subscribe: "Subscribe", configure: "Configure" };
  const TEXTS = ["user", "action", "resource", "routing_key", "client_id"];

  let user = $state(route.params.user ?? "");
  let resource = $state("subject");
  let outcome = $state.raw<{ allowed: boolean; reason: string } | string>();
  let edits = 0;

  /** An answer must not stay beside another question. */
  function forget() {
    outcome = undefined;
    return ++edits;
  }

  async function check(event: SubmitEvent) {
    const form = new Form(event);
    const asked = forget();
    const answer = await post<typeof outcome>(api("access-check", { account: form.text("account") }), {
      ...Object.fromEntries(TEXTS.map((field) => [field, form.text(field)])),
      name: form.text("name") ?? "",
      roles: form.lines("roles"),
    }).catch((thrown) => asError(thrown).message);
    if (asked === edits) outcome = answer;
  }
</script>

<Heading title="Access check" about="May this user do that? The broker answers with the rules that it enforces." />
<form class="card padded stack" onsubmit={check} oninput={forget}>
  <div class="fields">
    <Field name="user" label="User" placeholder="NAME or ISSUER:NAME" bind:value={user} required />
    <AccountField />
    {#if resource !== "group" && resource !== "transactional_id"}
      <Field name="action" label="Action" options={ACTIONS} />
    {/if}
    <Field name="resource" label="Resource" options={RESOURCES} bind:value={resource} />
    <Field name="name" label="Name" required={resource !== "exchange"} />
    {#if resource === "exchange"}<Field name="routing_key" label="Routing key" />
    {:else if resource === "mqtt_topic"}<Field name="client_id" label="Client ID" />{/if}
  </div>
  {#if user.includes(":")}
    <Field name="roles" label="Roles claim" hint="For a token's user: the claim's values, one per line." multiline />
  {/if}
  <p><button class="primary">Check</button></p>
</form>
<div role="status">
  {#if typeof outcome === "string"}<Notice tone="critical">{outcome}</Notice>
  {:else if outcome}
    <section class="card padded stack tight">
      <h2 class="row" style:color="var(--{outcome.allowed ? 'good' : 'critical'})">
        <Icon name={outcome.allowed ? "check" : "close"} />{outcome.allowed ? "Allowed" : "Denied"}
      </h2>
      <p>{capitalize(outcome.reason)}</p>
    </section>
  {/if}
</div>

<style>
  section {
    overflow-wrap: anywhere;
  }
</style>
