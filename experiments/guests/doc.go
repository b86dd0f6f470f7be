// Package guests describes the guests of the demo and of tests. It creates the command
// lines that they boot with, parses their consoles, and summarises the results of a run.
//
// All guests boot the same image, which experiments/guests/build creates. README.md lists the
// parameters of their kernel command line. They check themselves: an MPI program computes a
// result that does not depend on the number of ranks, and the canary counts every datagram between
// any two guests. The host only reads the results from the consoles and sends nothing to a running guest.
//
// Start with Cluster, which describes the guests before a run, and Summary, which has the
// results after it. DiskGuest describes another kind of guest, which runs the host's commands.
//
// # Console
//
// Lines have the form "FERMATA KIND key=value … #hash". The hash is the 32-bit FNV-1a of the text before " #".
// It reveals incomplete lines, with which a console may begin after a restart. Parse reads one line, and
// Summarise a whole run. Package programs describes the programs that print them.
//
// The guests print these kinds of lines. Each is followed by when it is printed, and by its keys.
//
//   - READY (user space is up, addresses are set): guest uptime kernel role count
//   - TICK (each second): n uptime wall
//   - MPI-START, MPI-ITER, MPI-DONE (g1): n iterations iteration ranks residual checksum uptime seconds
//   - MPI-EXIT (g1, launcher has ended): status
//   - CANARY-START (all peers answered): me peers interval size uptime
//   - CANARY (each second): me phase sent received missing doubled reordered corrupt gap
//   - CANARY-KERNEL (at the end): me, the kernel's counters of drops and TCP errors, and broken
//     connections
//   - CANARY-FINAL (at the end, per wire and peer): me from wire sent received lost doubled reordered gap
//   - CANARY-END (after the last CANARY-FINAL): me peers wires corrupt
//   - DIRTY-START (the memory is filled): pages ballast threads rate address uptime
//   - DIRTY (each second): pages generation written rate gap bad records bad-records uptime
//   - DIRTY-BAD (a page has wrong content (the first 16)): page generation fault found-page
//     found-generation
//   - DIRTY-END (at the end, about the whole run): as DIRTY
//   - DIRTY-EXIT (the program has ended): status
//   - SECRET-START (the secret is in memory): bytes status (of fermata-guest; -1 if not run) uptime
//   - SECRET (when it has changed): state (whole, zero or torn) uptime
//   - RESTARTED (fermata-guest watch has noticed a restart): told (JSON)
//   - HPCC-START (g1, at the start): n ranks uptime
//   - HPCC (g1, every 5 s): section uptime
//   - HPCC-DONE (g1): status success n hpl-seconds hpl-passed hpl-failed ptrans-residual
//     random-access-errors fft-error
//   - TALLY-START (the writer to Redis knows its master): n keys uptime
//   - TALLY (each second): n bad reconnects failovers syncs scans lone master replicas uptime
//   - TALLY-BAD (a reply or a key is wrong (the first 16)): what host want got
//   - POWEROFF (with fermata.end=poweroff): guest
//
// uptime and gap are in seconds of the guest's monotonic clock, which stops while the guest is paused.
// wall is the guest's real-time clock.
//
// # Files
//
// "make guests" builds these files in build/guest. It does nothing if its inputs are unchanged.
//
//   - vmlinuz: the unmodified kernel of Debian's linux-image-cloud-amd64
//   - initrd.img: busybox, virtio modules, Open MPI 4.1, the programs and fermata-guest
//   - initrd-apps.img: the same, with HPC Challenge and Redis
//   - initrd-disks.img: busybox, modules for virtio-blk, virtio-scsi, CD-ROMs, xfs and iso9660, and programs
//     for disks
//   - jacobi, canary, dirty: the same binaries as in the guests
//   - openmpi, native-jacobi: Open MPI for the host; "native-jacobi N ITERATIONS EVERY" runs one rank there
//   - stamp, cache: the digest of the inputs; downloaded and unpacked packages
//
// .ci/install installs the tools for the build. The kernel and Open MPI are not installed on the host. The
// build downloads their packages, checks their digests and unpacks them in cache.
//
// # Boot
//
//	qemu-system-x86_64 -nodefaults -vga none -display none -no-reboot \
//	  -machine pc-q35-7.2,accel=tcg,memory-backend=ram0 -cpu qemu64 -smp 1,maxcpus=2 -m 160 \
//	  -object memory-backend-file,id=ram0,size=160M,mem-path=FILE,share=on \
//	  -kernel vmlinuz -initrd initrd.img -append "CMDLINE" \
//	  -netdev dgram,id=n0,… -device virtio-net-pci,netdev=n0,mac=52:54:00:4d:00:01 \
//	  -serial file:g1.console
//
// A guest needs at least 128 MiB. The image has no balloon driver. Use maxcpus=2 even for one processor, or
// TCG before QEMU 8.1 omits memory barriers, and a virtio queue can miss a notification.
//
// # Guests with disks
//
// DiskGuest describes a guest that boots initrd-disks.img. It loads drivers for SCSI and for file systems
// only if it needs them. It runs a script from its command line, and the commands that a Shell sends to the
// guest agent's port.
//
// Its root file system can be on a disk. DebianImage builds such a disk on its first call, as
// build/guest/debian-*.raw, with Debian's base tools, SQLite, GCC and some sources. The packages are
// unpacked, but their installation scripts do not run, and there is no service manager. Remove the file to
// get newer packages.
package guests
