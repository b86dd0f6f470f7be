deleted: demo
unconfirmed_guests:
  - a on node3
