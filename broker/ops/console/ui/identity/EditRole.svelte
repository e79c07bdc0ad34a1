<script lang="ts">
  import Edit from "../actions/Edit.svelte";
  import type { NamedRole } from "../api/identity";
  import Field from "../components/Field.svelte";
  import type { Form } from "../lib/form";
  import { navigate } from "../lib/route.svelte";
  import AccountField from "./AccountField.svelte";
  import { change, itemUrl } from "./change.svelte";
  import GrantFields from "./GrantFields.svelte";
  import { ADMIN_ROLES, readGrant } from "./values";

  const { role }: { role?: NamedRole } = $props();

  async function save(form: Form, before?: NamedRole) {
    const name = before?.name ?? form.text("name") ?? "";
    const account = before?.account ?? form.text("account");
    await change("PUT", itemUrl("roles", name, { account, create_only: !before }), readGrant(form), form.version);
    if (!before) navigate("role", { name, in: account });
  }
</script>

<Edit noun="role" item={role} name={role?.name} {save}>
  {#snippet fields(role)}
    <div class="fields">
      {#if !role}<Field name="name" label="Name" required /><AccountField />{/if}
      <Field name="admin_role" label="Admin role" options={ADMIN_ROLES} value={role?.admin_role ?? ""} />
    </div>
    <GrantFields grant={role} isExclusive />
  {/snippet}
</Edit>
