// Package experiments has no code. Below it are the proofs and measurements that README.md lists,
// their kept results in the directory results, and these packages that support them:
//
//	guests      guests that check themselves, and their build
//	labrun      runs a lab as an operator would
//	browser     drives a headless Chromium
//	printed     the JSON documents of commands, for experiments that must run them
//	slurmsite   runs a real Slurm beside a lab
//	peer        takes checkpoints with QEMU's own means, for comparison
//	deb         unpacks Debian packages without installing them
//	qemunewer   downloads a newer QEMU
//	result      the format of results, and their statistics
//	figures     writes the figures in the documents from the kept results
//
// Package internal/world gives a lab a mirror and a name server to reach through NAT. Package internal/cephfs
// runs a private CephFS.
package experiments
