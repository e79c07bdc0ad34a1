<script lang="ts">
  import Action from "../actions/Action.svelte";
  import type { Guard } from "../actions/dataLoss";
  import { api, write } from "../api/client";
  import type { Topic } from "../api/objects";
  import DurationField from "../components/DurationField.svelte";
  import Field from "../components/Field.svelte";
  import Pairs, { type Pair } from "../components/Pairs.svelte";
  import { type Form, settingValue } from "../lib/form";
  import { bytes, duration } from "../lib/format";
  import Editing from "./Editing.svelte";
  import { difference, limitOf } from "./limits";

  const { topic }: { topic: Topic } = $props();
  const NUMBERS = {
    "retention.ms": (ms: number) => duration(ms / 1000),
    "retention.bytes": bytes,
    "max.message.bytes": bytes,
  };
  const POLICY = "cleanup.policy";
  const COMMON = [...Object.keys(NUMBERS), POLICY];
  const UNLISTED = [
    "mainstem.from",
    "mainstem.to",
    "mainstem.partitioner",
    "mainstem.trace",
    "confluent.key.schema.validation",
    "confluent.value.schema.validation",
  ];

  let before = $state.raw<Record<string, string>>({});
  let common = $state<Record<string, string>>({});
  let others = $state<Pair[]>([]);
  const after = $derived({
    ...Object.fromEntries(Object.entries(common).map(([name, value]) => [name, settingValue(name, value)])),
    ...Object.fromEntries(others.map(({ name, value }) => [name.trim(), settingValue(name.trim(), value)])),
  });

  const effective = (settings: Record<string, string>, name: string) => settings[name] || (topic.defaults[name] ?? "");
  const spelled = (name: keyof typeof NUMBERS) =>
    limitOf(effective(after, name)) < Infinity
      ? NUMBERS[name](Number(effective(after, name)))
      : effective(after, name) === "-1"
        ? "No limit"
        : undefined;

  function open() {
    before = topic.settings;
    common = Object.fromEntries(COMMON.map((name) => [name, before[name] ?? ""]));
    others = Object.entries(before).flatMap(([name, value]) => (COMMON.includes(name) ? [] : { name, value }));
  }

  async function run(form: Form, _signal: AbortSignal, guard: Guard) {
    await write(
      "PATCH",
      api("topic", { name: topic.name, ...guard }),
      { settings: difference(before, after) },
      form.version,
    );
    return `Saved topic ${topic.name}`;
  }
</script>

<Editing>
  <Action
    label="Edit"
    title="Edit topic {topic.name}"
    confirm="Save"
    needs="administrator"
    {run}
    name={topic.name}
    version={topic.version}
    onopen={open}
  >
    <p class="muted">Empty a field, or remove a setting, to restore its default.</p>
    <div class="fields">
      {#each Object.keys(NUMBERS) as (keyof typeof NUMBERS)[] as name (name)}
        {#if name === "retention.ms"}<DurationField
            {name}
            label={name}
            unit="ms"
            placeholder="Default"
            hint={spelled(name)}
            bind:value={common[name]}
          />
        {:else}<Field {name} label={name} placeholder="Default" hint={spelled(name)} bind:value={common[name]} />{/if}
      {/each}
    </div>
    <Field
      name={POLICY}
      label={POLICY}
      options={{
        ...(before[POLICY] && { [before[POLICY]]: before[POLICY] }),
        "": "Default (delete)",
        delete: "delete",
        compact: "compact",
        "compact,delete": "compact,delete",
      }}
      bind:value={common[POLICY]}
    />
    <fieldset>
      <legend>Other settings</legend>
      <Pairs
        name="settings"
        noun="setting"
        suggestions={[...UNLISTED, ...Object.keys(topic.defaults).filter((name) => !COMMON.includes(name))]}
        bind:rows={others}
      />
    </fieldset>
  </Action>
</Editing>
