<script lang="ts">
  import { untrack } from "svelte";
  import type { Policy } from "../api/objects";
  import Field from "../components/Field.svelte";
  import Pairs from "../components/Pairs.svelte";
  import { argumentText } from "../lib/form";
  import { POLICY_TARGETS } from "./policies";

  const { policy }: { policy?: Policy } = $props();
  const KEYS = [
    "max-length",
    "max-length-bytes",
    "message-ttl",
    "delivery-limit",
    "max-age",
    "expires",
    "overflow",
    "dead-letter-exchange",
    "dead-letter-routing-key",
    "dead-letter-strategy",
    "consumer-timeout",
    "delayed-retry-type",
    "delayed-retry-min",
    "delayed-retry-max",
    "alternate-exchange",
  ];

  const before = untrack(() => policy);
  let pattern = $state(before?.pattern ?? "");
  let target = $state(before?.apply_to ?? "queues");
  let priority = $state(String(before?.priority ?? 0));
  let rows = $state(
    Object.entries(before?.definition ?? {}).map(([name, value]) => ({ name, value: argumentText(value) })),
  );
</script>

{#if !before}<Field name="name" label="Name" required />{/if}
<Field
  name="pattern"
  label="Pattern"
  placeholder="^orders\."
  hint="A regular expression. An empty one matches every name."
  bind:value={pattern}
/>
<div class="fields">
  <Field name="apply_to" label="Applies to" options={POLICY_TARGETS} bind:value={target} />
  <Field
    name="priority"
    label="Priority"
    hint="Only the highest matching policy applies."
    pattern="-?[0-9]+"
    title="A whole number"
    bind:value={priority}
  />
</div>
<fieldset>
  <legend>Definition</legend>
  <Pairs name="definition" noun="key" suggestions={KEYS} bind:rows />
</fieldset>
