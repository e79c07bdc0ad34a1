<script lang="ts">
  import Delete from "../actions/Delete.svelte";
  import type { NamedRole } from "../api/identity";
  import Card from "../components/Card.svelte";
  import Facts from "../components/Facts.svelte";
  import Heading from "../components/Heading.svelte";
  import Loaded from "../components/Loaded.svelte";
  import Notice from "../components/Notice.svelte";
  import { change, itemUrl } from "../identity/change.svelte";
  import EditRole from "../identity/EditRole.svelte";
  import { grantFacts, source } from "../identity/values";
  import { Resource } from "../lib/resource.svelte";
  import { route } from "../lib/route.svelte";

  // The system account lists the roles of all accounts, so a role's account may not be the selected one.
  const { name = "", in: account = route.params.account } = route.params;
  const url = itemUrl("roles", name, { account });
  const resource = new Resource<NamedRole>(() => url);
</script>

<Loaded {resource}>
  {#snippet content(role)}
    <Heading title={name} about={["Role", source(role.source)]}>
      {#if !role.read_only}
        <Delete noun="role" {name} loses="permissions, which tokens lose at once" send={() => change("DELETE", url)} />
        <EditRole {role} />
      {/if}
    </Heading>
    {#if role.read_only}<Notice tone="muted">Only the configuration can change this role.</Notice>{/if}
    <Card title="Permissions">
      <Facts facts={[["Account", role.account ?? "All"], ["Admin role", role.admin_role], ...grantFacts(role)]} />
    </Card>
  {/snippet}
</Loaded>
