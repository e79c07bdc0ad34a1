<script lang="ts">
  import Action from "../actions/Action.svelte";
  import type { Guard } from "../actions/dataLoss";
  import { api, write } from "../api/client";
  import type { Stream } from "../api/objects";
  import DurationField from "../components/DurationField.svelte";
  import Field from "../components/Field.svelte";
  import Notice from "../components/Notice.svelte";
  import type { Form } from "../lib/form";
  import { readSubjects, SUBJECTS_HINT, subjectsText } from "../lib/subjects";
  import Editing from "./Editing.svelte";
  import { difference, limitOf } from "./limits";

  const { stream }: { stream: Omit<Stream, "stats"> } = $props();
  const LIMITS = [
    { name: "max_messages", label: "Max messages" },
    { name: "max_bytes", label: "Max bytes" },
    { name: "max_age_seconds", label: "Max age (seconds)" },
    { name: "max_messages_per_subject", label: "Max per subject" },
    { name: "max_message_bytes", label: "Max message bytes" },
    { name: "max_consumers", label: "Max consumers" },
  ] as const;
  const OTHERS = ["description", "retention", "discard", "replicas", "duplicate_window_seconds"] as const;

  let before = $state.raw<Record<string, string>>({});
  let values = $state<Record<string, string>>({});

  const hasFewerReplicas = $derived(limitOf(values.replicas) < Number(before.replicas));
  const dropped = $derived(
    readSubjects(before.subjects).filter((subject) => !readSubjects(values.subjects).includes(subject)),
  );

  // The broker refuses a window longer than the maximum age. As in `stream update`, the window yields unless it was edited too.
  const lowersWindow = $derived(
    values.duplicate_window_seconds === before.duplicate_window_seconds &&
      (limitOf(values.max_age_seconds) || Infinity) < Number(before.duplicate_window_seconds),
  );

  function open() {
    const names = [...OTHERS, ...LIMITS.map(({ name }) => name)];
    before = {
      ...Object.fromEntries(names.map((name) => [name, String(stream[name] ?? "")])),
      subjects: subjectsText(stream.subjects),
    };
    values = { ...before };
  }

  function typed(name: string, text: string | null) {
    if (name === "subjects") return readSubjects(text ?? "");
    if (name === "description") return text ?? "";
    return text && (name === "replicas" || name.endsWith("_seconds")) ? Number(text) : text;
  }

  async function run(form: Form, _signal: AbortSignal, guard: Guard) {
    const after = lowersWindow ? { ...values, duplicate_window_seconds: values.max_age_seconds ?? "" } : values;
    const changes = Object.entries(difference(before, after)).map(([name, text]) => [name, typed(name, text)]);
    await write("PATCH", api("stream", { name: stream.name, ...guard }), Object.fromEntries(changes), form.version);
    return `Saved stream ${stream.name}`;
  }
</script>

<Editing>
  <Action
    label="Edit"
    title="Edit stream {stream.name}"
    confirm="Save"
    needs="administrator"
    {run}
    name={stream.name}
    version={stream.version}
    onopen={open}
  >
    <Field name="description" label="Description" bind:value={values.description} />
    <Field name="subjects" label="Subjects" hint={SUBJECTS_HINT} multiline bind:value={values.subjects} />
    <div class="fields">
      <Field
        name="retention"
        label="Retention"
        options={before.retention === "workqueue"
          ? { workqueue: "Work queue" }
          : { limits: "Limits", interest: "Interest" }}
        bind:value={values.retention}
      />
      <Field
        name="discard"
        label="At a limit"
        options={{ old: "Remove old", new: "Refuse new" }}
        bind:value={values.discard}
      />
      <Field name="replicas" label="Replicas" integer required bind:value={values.replicas} />
      {#each LIMITS as { name, label } (name)}
        {#if name === "max_age_seconds"}<DurationField
            {name}
            {label}
            unit="s"
            placeholder="Unlimited"
            bind:value={values[name]}
          />
        {:else}<Field {name} {label} placeholder="Unlimited" integer bind:value={values[name]} />{/if}
      {/each}
    </div>
    <DurationField
      name="duplicate_window_seconds"
      label="Duplicate window (seconds)"
      placeholder="Default"
      hint="How long a message ID is remembered. At most the maximum age."
      unit="s"
      bind:value={values.duplicate_window_seconds}
    />
    {#if dropped.length}<Notice>
        The stream stops storing {dropped.join(", ")}, unless another subject covers that.
      </Notice>{/if}
    {#if lowersWindow}<Notice>The duplicate window will be lowered to the maximum age.</Notice>{/if}
    {#if hasFewerReplicas}<Notice>With fewer replicas, the stream survives fewer node failures.</Notice>{/if}
  </Action>
</Editing>
