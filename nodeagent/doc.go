// Package nodeagent is the agent that runs the guests of one node. It obeys one coordinator at a
// time, and it keeps its promises even if the coordinator or the agent itself dies.
//
// This package assembles the agent and serves its gRPC calls. The packages below do the work; each
// imports only packages further down the list:
//
//	lifecycle   creates, restores, releases and destroys guests
//	injector    breaks guests on purpose, and repairs them in time
//	member      takes part in checkpoint rounds
//	tracking    (internal) starts and ends the tracking of a guest's writes
//	joiner      (internal) puts lazy memory on huge pages
//	lazydisk    looks after disks that are still being copied
//	wire        connects guests to each other and to the outside world
//	guest       knows the guests and monitors their state
//	pages       (internal) owns what is known about a guest's memory and disks
//	hostfile    opens the files of this node that specifications name
//	tier        keeps transient checkpoints, and drains them
//	spill       (internal) keeps old contents of memory on the node's disk
//	storage     opens the repository, and times its file system
//
// They use these packages:
//
//	capture     captures memory and disks as of one instant, live or by copying
//	pacer       throttles storing while guests lack processors
//	ram         (internal) keeps the account of the node's memory
//	pinning     chooses processors and NUMA nodes for pinned guests
//	hooks       runs a guest's commands and freezes its file systems around a cut
//	seed        makes the disk from which cloud-init configures a guest
//	diskmatch   compares the disks of an adopted QEMU with a checkpoint
//	fabric      is the Ethernet switch between guests
//	fencer      isolates or ends guests whose lease has expired
//	basecache   keeps the node's copies of stored base images
//	pager       fills the memory of a guest that runs already
//	rewind      takes a guest back to a checkpoint in its own QEMU
//	lazyfile    is a local file that fetches its missing blocks
//	journal     stores the node's promises
//	admission   records which batch jobs may have guests here
//	observe     turns the agent's work into metrics and spans
//	crew        (internal) works on several guests at once, and keeps their errors apart
//	account     looks up users
//	cgroup      moves processes into control groups
//	gatewayctl  (internal) carries resets and counts between gateways and the agent
//	hostport    (internal) tells the packets of forwarded ports from those of logins
//	helperproc  (internal) starts the five processes below
//	ordinary    (internal) tests the agent of an ordinary user
//
// Five packages run as processes of their own, and contain the agent's client:
//
//	dataplane   runs the fabric, and outlives the agent
//	filler      serves lazy files to QEMU, and outlives the agent
//	gateway     gives a network DHCP, DNS, logins and NAT, and outlives the agent
//	sentry      undoes an injected fault if the agent dies or hangs
//	watchdog    resumes paused guests if the agent dies or hangs
package nodeagent
