// Package cmd has no code. Below it are the programs: fermata, the one binary of operators and
// daemons, and fermata-guest and fermata-init, which run inside guests. Their code is in cmd/internal.
//
// The commands, by what they work on:
//
//	cluster     clusters and checkpoints, through the coordinator
//	node        nodes: lists, cordons, drains and shutdowns
//	campaign    series of trials with faults, from one checkpoint
//	bench       what checkpoints cost on a site
//	repo        a repository, without a coordinator
//	batch       batch jobs: hooks and job scripts
//	machine     this machine and its certificates
//	setup       the first configuration of a machine
//	daemon      the agent with its helper processes, the coordinator, and the lab
//
// The work behind them:
//
//	container   containers as guests: their images, their cache, their init and their command
//	access      logins to guests: commands, files and ports
//	compose     the specification that a Compose file stands for
//	upspec      the specification that a file, or the flags of "up" or of a job, stand for
//	teardown    the removal of a cluster, for "down"
//	publish     the ports of containers, open on the operator's machine
//	reboot      the reboot of one guest, and its evidence
//	cloudinit   whether cloud-init has ended in a guest, and how
//	attempt     the course of one attempt of a job, for any batch system
//	jobscript   the command that a job runs in its first guest
//	results     what that command leaves in the guests, and how it comes back
//	shell       how our own scripts run in a guest
//	sparse      the holes of files in guests, and of their copies
//	slurm       all that Fermata knows about Slurm
//	tasks       how a job's tasks lie on its guests, and the srun that starts them there
//	doctor      the checks of a machine, and of its repository's file system
//	lab         a complete installation on one machine
//	private     the coordinator and agents that a job brings along, where none are installed
//	rootless    the directories and ports of daemons that an ordinary user runs
//	safepath    whether other users could replace a directory
//	monitor     metrics, health checks, traces and systemd's notifications of a process
//	saveddisk   a disk of a checkpoint, as its guest saw it
//	browser     how a link gets into the user's browser
//	pcapng      the trace of a network as a file
//	config      the daemons' configuration files
//	setting     how the values in such files are decoded
//
// What all commands share:
//
//	app         signals, the printed error and the exit status
//	verb        arguments, flags and help
//	remote      the connection to the leading coordinator, its operations and consoles
//	retryable   the errors after which a call is repeated
//	view        the results that commands print
//	render      tables, JSON and YAML
//	progress    progress of long operations
//
// For tests, operatortest is a fake coordinator, and house checks the rules of the source tree.
package cmd
