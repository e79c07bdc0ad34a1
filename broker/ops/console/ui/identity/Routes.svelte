<!-- @component The bindings, sources and other routes that forward messages on the authority of a user. -->
<script lang="ts">
  import Action from "../actions/Action.svelte";
  import type { Route } from "../api/identity";
  import Field from "../components/Field.svelte";
  import List from "../components/List.svelte";
  import { badge, type Column, type Tone } from "../lib/cells";
  import type { Form } from "../lib/form";
  import AccountField from "./AccountField.svelte";
  import { change, itemUrl } from "./change.svelte";

  const TONES: Record<Route["state"], Tone> = { active: "good", orphaned: "accent", suspended: "warning" };

  const columns: Column<Route>[] = [
    { label: "Route", sort: "name", cell: (row) => row.name },
    { label: "Kind", cell: (row) => row.kind.replaceAll("_", " ") },
    { label: "Account", cell: (row) => row.account },
    { label: "State", cell: (row) => badge(row.state, TONES[row.state]) },
    { label: "Owners", cell: (row) => row.owners },
  ];

  async function setSuspension(method: "PUT" | "DELETE", form: Form) {
    const user = form.text("user") ?? "";
    await change(method, itemUrl("route-suspensions", user, { account: form.text("account") }));
    return `${method === "PUT" ? "Suspended" : "Resumed"} the routes of ${user}`;
  }
</script>

{#snippet fields()}
  <div class="fields"><Field name="user" label="Deleted user" required /><AccountField /></div>
{/snippet}

<List
  path="routes"
  icon="user"
  {columns}
  key={(row) => JSON.stringify([row.account, row.kind, row.name])}
  hint="Bindings, dead-lettering, sources and other routes appear here once a user has declared them."
>
  {#snippet tools()}
    <Action label="Suspend routes" needs="administrator" variant="danger" run={(form) => setSuspension("PUT", form)}>
      <p class="muted">
        An orphaned route continues with the last permissions of its deleted owner. Once suspended, it forwards nothing.
      </p>
      {@render fields()}
    </Action>
    <Action label="Resume routes" needs="administrator" run={(form) => setSuspension("DELETE", form)}>
      <p class="muted">The routes continue with the last permissions of their deleted owner.</p>
      {@render fields()}
    </Action>
  {/snippet}
</List>
