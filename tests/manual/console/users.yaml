auth:
  # The test's protocol clients. It has no role, so the console asks for a login.
  no_auth_user: app
  users:
    - { name: app, password: app }
    - { name: ada, password: ada, admin_role: administrator }
    - name: vera
      password: vera
      admin_role: viewer
      permissions:
        subscribe: { deny: ["returns.us.>"] }
    - { name: sys, password: sys, account: $SYS }
