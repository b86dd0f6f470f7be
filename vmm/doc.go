// Package vmm defines what the rest of Fermata expects of a virtual machine
// monitor: the Machine interface, small interfaces for groups of features, and
// the errors that every driver returns. The agent needs all of those features
// (guest.Machine); a user of one group can ask for just that. The package starts
// nothing itself.
//
// A Machine is one guest of a cluster. Its RAM is a shared file, or memory of its
// process that the caller can open, so a checkpoint reads guest memory directly. Only the
// device state comes from the monitor.
//
// The only driver is vmm/qemu. Every driver, and the fake in vmm/vmmtest, must
// pass the contract tests of vmm/vmmtest.
//
// The other packages serve the driver and the agent. None knows of repositories or rounds.
//
//	qmp, nbd, guestagent   the protocols of QEMU's monitor, block server and guest agent
//	uffd                   write-protects the memory of another process
//	inject                 makes another process execute a system call
//	yama                   says when the kernel forbids access to other processes
//	process                watches and kills a process
//	descriptor             uses and copies open descriptors
//	qcow2, diskfile        read and write disk images without QEMU
//	filetype               recognises files that were given as an image or a kernel by mistake
//	undo                   rolls half-finished operations back
package vmm
