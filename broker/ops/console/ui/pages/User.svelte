<script lang="ts">
  import Delete from "../actions/Delete.svelte";
  import { api } from "../api/client";
  import type { User, UserAccess } from "../api/identity";
  import Card from "../components/Card.svelte";
  import Facts from "../components/Facts.svelte";
  import Heading from "../components/Heading.svelte";
  import Loaded from "../components/Loaded.svelte";
  import Notice from "../components/Notice.svelte";
  import { change, itemUrl } from "../identity/change.svelte";
  import EditUser from "../identity/EditUser.svelte";
  import Remove from "../identity/Remove.svelte";
  import { grantFacts, source } from "../identity/values";
  import { type Cell, link, settings } from "../lib/cells";
  import { Resource } from "../lib/resource.svelte";
  import { href, route } from "../lib/route.svelte";

  const { name = "" } = route.params;
  const resource = new Resource<User>(() => itemUrl("users", name));

  function facts(access: UserAccess): [string, Cell][] {
    const { account, roles, rabbitmq, acls } = access;
    return [
      ["Roles", roles.map((name) => link("role", name, { name, in: account }))],
      ...grantFacts(access),
      ...(rabbitmq ? [rabbitmq] : []).map((grants): [string, Cell] => ["RabbitMQ permissions", settings(grants)]),
      ...acls.map((acl): [string, Cell] => ["Kafka ACL", settings(acl)]),
    ];
  }
</script>

<Loaded {resource}>
  {#snippet content(user)}
    <Heading title={name} about={["User", source(user.source)]}>
      {#if !user.read_only}
        <Delete
          noun="user"
          {name}
          loses="permissions in all accounts, and closes its connections"
          send={() => change("DELETE", itemUrl("users", name))}
        />
        <EditUser {user} />
      {/if}
      <a class="button" href={href("check", { user: name })}>Check access</a>
    </Heading>
    {#if user.read_only}<Notice tone="muted">Only the configuration can change this user.</Notice>{/if}
    {#if user.shadowed}
      <Notice>A configured and a managed user have this name. Only the configured one can log in.</Notice>
    {/if}
    <Card title="Login">
      <Facts
        facts={{
          "Default account": user.account,
          Password: user.has_password ? "Set" : "None",
          "Admin role": user.admin_role,
          "Connection types": user.allowed_connection_types ?? "All",
        }}
      />
    </Card>
    {#each user.access as access (access.account)}
      <Card title="Access to {access.account}">
        {#snippet tools()}
          {#if !user.read_only && access.account !== user.account}
            <Remove
              what="the access to {access.account}"
              url={api(`users/${encodeURIComponent(name)}/access`, { account: access.account })}
              effect="The user loses its roles, permissions and quota in this account."
            />
          {/if}
        {/snippet}
        <Facts facts={facts(access)} />
      </Card>
    {/each}
  {/snippet}
</Loaded>
