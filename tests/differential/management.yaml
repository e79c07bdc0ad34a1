# As in RabbitMQ, guest administers all users and virtual hosts.
auth:
  users:
    - { name: guest, password: guest, account: $SYS }
