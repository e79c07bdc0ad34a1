<script lang="ts">
  import type { Snippet } from "svelte";
  import { api, post } from "../api/client";
  import Field from "../components/Field.svelte";
  import type { Form } from "../lib/form";
  import { navigate } from "../lib/route.svelte";
  import { RIGHT_TO_CHANGE } from "../lib/session.svelte";
  import Action from "./Action.svelte";

  const { noun, body, children }: { noun: string; body: (form: Form) => object; children: Snippet } = $props();

  async function run(form: Form) {
    const name = form.text("name");
    await post(api(`${noun}s`), { name, ...body(form) });
    navigate(noun, { name, kind: form.text("kind") });
    return `Created ${noun} ${name}`;
  }
</script>

<Action label="Create {noun}" needs="administrator" right={RIGHT_TO_CHANGE[noun]} icon="plus" variant="primary" {run}>
  <Field name="name" label="Name" required />
  {@render children()}
</Action>
