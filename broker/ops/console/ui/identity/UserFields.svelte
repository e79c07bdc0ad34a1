<script lang="ts">
  import { untrack } from "svelte";
  import type { User } from "../api/identity";
  import Field from "../components/Field.svelte";
  import AccountField from "./AccountField.svelte";
  import { proposedAccount } from "./change.svelte";
  import GrantFields from "./GrantFields.svelte";
  import RoleChoice from "./RoleChoice.svelte";
  import { ADMIN_ROLES } from "./values";

  const { user }: { user?: User } = $props();
  const accessTo = (name: string | null) => user?.access.find(({ account }) => account === name);
  let account = $state(untrack(() => (accessTo(proposedAccount()) ?? user?.access[0])?.account ?? proposedAccount()));
  const access = $derived(accessTo(account));
</script>

<div class="fields">
  {#if !user}<Field name="name" label="Name" required />{/if}
  <Field
    name="password"
    label={user ? "New password" : "Password"}
    type="password"
    autocomplete="new-password"
    placeholder={user && "Unchanged"}
    hint={user && "It closes the user's connections and sessions."}
    required={!user}
  />
</div>
<div class="fields">
  <Field
    name="admin_role"
    label="Admin role"
    options={user?.admin_role === "rabbitmq" ? { ...ADMIN_ROLES, rabbitmq: "From RabbitMQ tags" } : ADMIN_ROLES}
    value={user?.admin_role ?? ""}
  />
  <Field
    name="connection_types"
    label="Connection types"
    value={user?.allowed_connection_types?.join(", ")}
    placeholder={user?.allowed_connection_types?.length === 0 ? "None" : "All. For example, MQTT, KAFKA"}
  />
</div>
<AccountField bind:value={account} />
{#if user && !access}<small>Saving gives the user access to this account too.</small>{/if}
{#key account}
  <RoleChoice {account} roles={access?.roles} />
  <GrantFields grant={access} />
{/key}
