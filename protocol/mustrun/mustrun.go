// Package mustrun lets a test declare what it needs from the machine, such as QEMU or KVM.
// Each of these needs is a tier.
//
// If the machine lacks a tier, the test is skipped with the reason. The environment variable
// FERMATA_MUST_RUN names tiers for which the test fails instead, so that a machine that should
// run everything cannot pass by skipping tests. It is a list such as "qemu,etcd", or the word
// "all". The word "offered" stands for all tiers except those that the machine's kernel does not
// support, because installing packages cannot provide them.
//
// Only tests import this package.
package mustrun

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
)

// Env names the environment variable that turns skips into failures.
const Env = "FERMATA_MUST_RUN"

// Tier is something that a test may need from the machine. Its text is the word
// used in FERMATA_MUST_RUN.
type Tier string

const (
	Root       Tier = "root"        // the tests run as root
	QEMU       Tier = "qemu"        // qemu-system-x86_64 in PATH
	KVM        Tier = "kvm"         // /dev/kvm opens and answers KVM_GET_API_VERSION
	HugePages  Tier = "hugepages"   // root, and the kernel supports huge pages of 2 MiB
	UFFD       Tier = "uffd"        // userfaultfd(2), including faults raised in the kernel
	KSM        Tier = "ksm"         // the kernel is merging equal pages
	Swap       Tier = "swap"        // the machine has swap space
	GuardPages Tier = "guard-pages" // madvise(2) has MADV_GUARD_INSTALL
	AVX        Tier = "avx"         // the processor has AVX
	NetNS      Tier = "netns"       // root, and a network namespace can be created
	FUSE       Tier = "fuse"        // root, and /dev/fuse opens
	Loop       Tier = "loop"        // root, losetup, and a free loop device
	Gluster    Tier = "gluster"     // root, and glusterd and mount.glusterfs in PATH
	Ceph       Tier = "ceph"        // root, and the daemons of Ceph and ceph-fuse in PATH; only for long tests
	Etcd       Tier = "etcd"        // etcd in PATH
	Slurm      Tier = "slurm"       // root, and slurmctld, slurmd, sbatch and munged in PATH
	Libvirt    Tier = "libvirt"     // libvirtd and virsh in PATH
	Cgroup     Tier = "cgroup"      // a writable cgroup2 file system, see CgroupDir
	Tools      Tier = "tools"       // as, git, protoc, python3 and systemd-analyze in PATH
	Site       Tier = "site"        // mmdebstrap, sfdisk, mformat, rpm, make and cc in PATH, to build machines and packages
	SSH        Tier = "ssh"         // ssh, scp, sshd and rsync in PATH
	Prometheus Tier = "prometheus"  // prometheus, promtool and curl in PATH
	Browser    Tier = "browser"     // chromium and chromedriver in PATH
	Containers Tier = "containers"  // umoci, skopeo, docker-registry, mksquashfs and fsck.erofs in PATH
	Python     Tier = "python"      // PythonProgram with pip, setuptools, wheel, pytest and xdist
	OVMF       Tier = "ovmf"        // UEFI firmware for guests, see OVMFCode
	GuestImage Tier = "guest-image" // a kernel and an initrd to boot, see GuestDir
)

// Tiers lists every tier.
func Tiers() []Tier {
	return []Tier{
		Root, QEMU, KVM, HugePages, UFFD, KSM, Swap, GuardPages, AVX, NetNS, FUSE, Loop, Gluster, Ceph, Etcd, Slurm,
		Libvirt, Cgroup, Tools, Site, SSH, Prometheus, Browser, Containers, Python, OVMF, GuestImage,
	}
}

// Need returns if the machine has every tier. Otherwise it skips the test, or
// fails it if FERMATA_MUST_RUN names a missing tier.
//
// Tests that boot Linux guests (tier GuestImage) take minutes, so go test -short
// skips them.
//
// A QEMU outlives the agent that has started it, but it must not outlive a test.
// Once a test needs QEMU, every process that its test process starts is killed
// when that process ends.
func Need(t testing.TB, tiers ...Tier) {
	t.Helper()
	if testing.Short() && slices.Contains(tiers, GuestImage) {
		t.Skip("boots Linux guests, which takes too long for -short")
	}
	must, err := parse(os.Getenv(Env))
	if err != nil {
		t.Fatal(err)
	}
	var missing []string
	failed := false
	for _, tier := range tiers {
		if err := probe(tier); err != nil {
			missing = append(missing, fmt.Sprintf("%s: %v", tier, err))
			failed = failed || slices.Contains(must, tier)
		}
	}
	switch {
	case len(missing) == 0:
		if !slices.Contains(tiers, QEMU) {
			return
		}
		if err := ownProcesses(); err != nil {
			t.Fatal(err)
		}
	case failed:
		t.Fatalf("%s=%s, but the machine lacks %s", Env, os.Getenv(Env), strings.Join(missing, "; "))
	default:
		t.Skipf("the machine lacks %s", strings.Join(missing, "; "))
	}
}

// parse returns the tiers that FERMATA_MUST_RUN lists. It refuses unknown words,
// because a misspelt tier would have no effect.
func parse(list string) ([]Tier, error) {
	var must []Tier
	for word := range strings.SplitSeq(list, ",") {
		word = strings.TrimSpace(word)
		switch {
		case word == "":
		case word == "all":
			return Tiers(), nil
		case word == "offered":
			must = append(must, offered()...)
		case slices.Contains(Tiers(), Tier(word)):
			must = append(must, Tier(word))
		default:
			return nil, fmt.Errorf("%s: %q is not a tier; want all, offered or some of %v", Env, word, Tiers())
		}
	}
	return must, nil
}
