<script lang="ts">
  import Action from "../actions/Action.svelte";
  import { api, write } from "../api/client";
  import type { Schema } from "../api/data";
  import Field from "../components/Field.svelte";
  import type { Form } from "../lib/form";
  import Editing from "./Editing.svelte";

  const { schema }: { schema: Schema } = $props();
  const MEANINGS: Record<string, string> = {
    "": "The subject follows the level of its context, or of the registry.",
    BACKWARD: "A new schema must read the data of the latest version. Upgrade consumers first.",
    BACKWARD_TRANSITIVE: "A new schema must read the data of all versions. Upgrade consumers first.",
    FORWARD: "The latest version must read the data of a new schema. Upgrade producers first.",
    FORWARD_TRANSITIVE: "All versions must read the data of a new schema. Upgrade producers first.",
    FULL: "A new schema and the latest version must read each other's data.",
    FULL_TRANSITIVE: "A new schema and all versions must read each other's data.",
    NONE: "Nothing is checked. A new version can break producers and consumers.",
  };
  const options = Object.fromEntries(Object.keys(MEANINGS).map((level) => [level, level || "Inherited"]));
  let level = $state("");

  async function run(form: Form) {
    await write(
      "PUT",
      api("schemas/compatibility"),
      { subject: schema.subject, compatibility: level || null },
      form.version,
    );
    return `Saved the compatibility level of ${schema.subject}`;
  }
</script>

<Editing>
  <Action
    label="Compatibility"
    title="Compatibility of {schema.subject}"
    confirm="Save"
    needs="administrator"
    {run}
    version={schema.compatibility_version}
    onopen={() => (level = schema.inherits_compatibility ? "" : schema.compatibility)}
  >
    <p class="muted">The level applies to new versions. Existing ones are not checked again.</p>
    <Field name="level" label="Level" {options} hint={MEANINGS[level]} bind:value={level} />
  </Action>
</Editing>
