# Development users for `make cluster` and compose/compose.yaml.
auth:
  # Clients without credentials connect as guest.
  no_auth_user: guest
  users:
    - name: guest
      password: guest
      # Opens the console for the global account without a login. Remove it before exposing the ports.
      admin_role: administrator
    # Administrator with full access. Change the password before exposing the ports.
    - name: sys
      password: sys
      account: $SYS
