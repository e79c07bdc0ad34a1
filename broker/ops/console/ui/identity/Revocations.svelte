<script lang="ts">
  import Action from "../actions/Action.svelte";
  import type { Revocation } from "../api/identity";
  import Field from "../components/Field.svelte";
  import List from "../components/List.svelte";
  import type { Column } from "../lib/cells";
  import type { Form } from "../lib/form";
  import { time } from "../lib/format";
  import AccountField from "./AccountField.svelte";
  import { change, itemUrl } from "./change.svelte";
  import Remove from "./Remove.svelte";

  const columns: Column<Revocation>[] = [
    { label: "User", sort: "name", cell: (row) => row.user },
    { label: "Account", cell: (row) => row.account },
    { label: "Refuses tokens issued until", cell: (row) => time(row.issued_until) },
  ];

  async function run(form: Form) {
    const user = form.text("user") ?? "";
    await change("PUT", itemUrl("revocations", user, { account: form.text("account") }));
    return `Revoked the tokens of ${user}`;
  }
</script>

<List
  path="revocations"
  icon="key"
  {columns}
  key={(row) => JSON.stringify([row.account, row.user])}
  hint="Revoke the tokens of an identity provider's user to end its access before they expire."
>
  {#snippet tools()}
    <Action label="Revoke tokens" needs="administrator" variant="danger" {run}>
      <p class="muted">
        This closes the user's connections and sessions, and refuses the tokens that it has now. To keep it from getting
        new ones, disable it at the provider first.
      </p>
      <div class="fields"><Field name="user" label="User" placeholder="ISSUER:NAME" required /><AccountField /></div>
    </Action>
  {/snippet}
  {#snippet actions({ account, user })}
    <Remove
      what="the revocation of {user}"
      url={itemUrl("revocations", user, { account })}
      effect="Its tokens and sessions that have not expired are accepted again."
    />
  {/snippet}
</List>
