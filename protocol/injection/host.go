package injection

// Host may stand for a guest in a fault on the wire, unless a guest has this name. It is the other end of forwarded and
// published ports. Logins, DHCP, DNS, NAT and shared directories are not among its frames. Only a fault that names it
// strikes them.
const Host = "host"
