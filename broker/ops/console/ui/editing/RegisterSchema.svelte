<!-- @component Registers a subject, or the next version of `base`. The schema is checked first. -->
<script lang="ts">
  import Action from "../actions/Action.svelte";
  import { api, post } from "../api/client";
  import type { SchemaCheck, SchemaVersion } from "../api/data";
  import Field from "../components/Field.svelte";
  import Icon from "../components/Icon.svelte";
  import Notice from "../components/Notice.svelte";
  import type { Form } from "../lib/form";
  import { indent } from "../lib/json";
  import { navigate, setParams } from "../lib/route.svelte";
  import Editing from "./Editing.svelte";

  const { base }: { base?: SchemaVersion } = $props();
  const FORMATS = { AVRO: "Avro", PROTOBUF: "Protobuf", JSON: "JSON Schema" };
  const REFERENCE_NAMES: Record<string, string> = { AVRO: "Type name", PROTOBUF: "Import path", JSON: "$ref URL" };

  let format = $state("AVRO");
  let schema = $state("");
  let references = $state<{ name: string; subject: string; version: string }[]>([]);
  let passed = $state.raw<SchemaCheck>();
  let edits = 0;

  function discard() {
    passed = undefined;
    edits++;
  }

  function open() {
    format = base?.format ?? "AVRO";
    schema = base?.schema ?? "";
    if (format !== "PROTOBUF")
      schema = indent(schema)
        .map((token) => token.text)
        .join("");
    references = (base?.references ?? []).map((reference) => ({ ...reference, version: String(reference.version) }));
    discard();
  }

  function removeReference(index: number) {
    references.splice(index, 1);
    discard();
  }

  async function check(body: object) {
    const editsBefore = edits;
    const result = await post<SchemaCheck>(api("schemas/check"), body);
    if (!result.compatible)
      throw new Error(`Not compatible at level ${result.compatibility}. ${result.reasons.join(". ")}`);
    if (result.existing_version) throw new Error(`Version ${result.existing_version} already has this schema.`);
    if (edits === editsBefore) passed = result;
    return undefined;
  }

  async function run(form: Form) {
    const subject = base?.subject ?? form.text("subject");
    const body = {
      subject,
      format,
      schema,
      references: references.map((reference) => ({ ...reference, version: Number(reference.version || -1) })),
    };
    if (!passed) return check(body);
    const { version, id } = await post<{ version: number; id: number }>(api("schemas"), body);
    if (base) setParams({ version: undefined });
    else navigate("schema", { name: subject });
    return `Registered version ${version} of ${subject}, with schema ID ${id}`;
  }
</script>

<Editing>
  <Action
    label={base ? "New version" : "Register schema"}
    title={base ? `New version of ${base.subject}` : "Register schema"}
    confirm={passed ? "Register" : "Check"}
    needs="administrator"
    icon="plus"
    variant="primary"
    {run}
    onopen={open}
    onedit={discard}
  >
    <div class="fields">
      {#if !base}<Field name="subject" label="Subject" placeholder="orders-value" required />{/if}
      <Field name="format" label="Format" options={FORMATS} bind:value={format} />
    </div>
    <div class="source"><Field name="schema" label="Schema" multiline bind:value={schema} /></div>
    <div class="stack tight">
      {#each references as reference, index (reference)}
        <div class="row">
          <input
            class="grow"
            aria-label="Reference name"
            placeholder={REFERENCE_NAMES[format]}
            required
            bind:value={reference.name}
          />
          <input
            class="grow"
            aria-label="Reference subject"
            placeholder="Subject"
            required
            bind:value={reference.subject}
          />
          <input
            size="6"
            aria-label="Reference version"
            placeholder="Latest"
            pattern="[0-9]+"
            title="A version number"
            bind:value={reference.version}
          />
          <button type="button" class="quiet" aria-label="Remove reference" onclick={() => removeReference(index)}>
            <Icon name="close" />
          </button>
        </div>
      {/each}
      <p>
        <button type="button" onclick={() => references.push({ name: "", subject: "", version: "" })}>
          <Icon name="plus" />Add reference
        </button>
      </p>
    </div>
    {#if passed}<Notice tone="good">The schema is valid, and compatible at level {passed.compatibility}.</Notice>{/if}
  </Action>
</Editing>

<style>
  .source :global(div textarea) {
    min-height: 12rem;
    max-height: 38vh;
  }
</style>
