<script lang="ts">
  import Edit from "../actions/Edit.svelte";
  import type { User } from "../api/identity";
  import type { Form } from "../lib/form";
  import { navigate } from "../lib/route.svelte";
  import { change, itemUrl } from "./change.svelte";
  import UserFields from "./UserFields.svelte";
  import { readGrant } from "./values";

  const { user }: { user?: User } = $props();

  async function save(form: Form, before?: User) {
    const name = before?.name ?? form.text("name") ?? "";
    const account = form.text("account");
    const types = form
      .text("connection_types")
      ?.toUpperCase()
      .match(/[^\s,]+/g);
    const hadNone = before?.allowed_connection_types?.length === 0;
    await change(
      "PUT",
      itemUrl("users", name, { account, create_only: !before }),
      {
        ...readGrant(form),
        password: form.text("password"),
        allowed_connection_types: types ?? (hadNone ? [] : null),
        roles: form.data.getAll("roles"),
      },
      form.version,
    );
    if (!before) navigate("user", { name });
  }
</script>

<Edit noun="user" item={user} name={user?.name} {save}>
  {#snippet fields(user)}<UserFields {user} />{/snippet}
</Edit>
