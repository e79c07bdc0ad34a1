<script lang="ts">
  import type { Guard } from "../actions/dataLoss";
  import Edit from "../actions/Edit.svelte";
  import { api, write } from "../api/client";
  import type { Policy } from "../api/objects";
  import { argumentText, type Form } from "../lib/form";
  import { navigate } from "../lib/route.svelte";
  import Editing from "./Editing.svelte";
  import PolicyFields from "./PolicyFields.svelte";

  const { policy }: { policy?: Policy } = $props();

  async function save(form: Form, before: Policy | undefined, guard: Guard) {
    const name = before?.name ?? form.text("name") ?? "";
    // The form cannot express lists and tables, so a value that was not edited is sent as it came.
    const typed = Object.fromEntries(form.pairs("definition"));
    const kept = Object.entries(before?.definition ?? {}).filter(([key, value]) => typed[key] === argumentText(value));
    await write(
      "PUT",
      api("policy", { name, create_only: !before, ...guard }),
      {
        pattern: form.text("pattern") ?? "",
        apply_to: form.text("apply_to"),
        priority: form.number("priority"),
        definition: { ...form.arguments("definition"), ...Object.fromEntries(kept) },
      },
      form.version,
    );
    if (!before) navigate("policy", { name });
  }
</script>

<Editing>
  <Edit noun="policy" item={policy} name={policy?.name} {save}>
    {#snippet fields(policy)}<PolicyFields {policy} />{/snippet}
  </Edit>
</Editing>
