package mustrun

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/cpu"
	"golang.org/x/sys/unix"

	"fermata/internal/machinetest"
	"fermata/protocol/thread"
)

// GuestDirEnv names the environment variable that overrides the directory that GuestDir returns.
const GuestDirEnv = "FERMATA_GUEST_DIR"

// KVM_GET_API_VERSION and the only answer it has ever had (linux/kvm.h).
const (
	kvmGetAPIVersion = 0xAE00
	kvmAPIVersion    = 12
)

// hugePages is the directory in which the kernel describes its huge pages of 2 MiB
// (Documentation/admin-guide/mm/hugetlbpage.rst).
const hugePages = "/sys/kernel/mm/hugepages/hugepages-2048kB"

// probe returns an error if the machine lacks tier.
func probe(tier Tier) error {
	switch tier {
	case Root:
		return probeRoot()
	case QEMU:
		_, err := exec.LookPath("qemu-system-x86_64")
		return err
	case OVMF:
		_, err := os.Stat(OVMFCode)
		return err
	case Libvirt:
		return inPath("libvirtd", "virsh")
	case Tools:
		return inPath("as", "debugfs", "git", "mke2fs", "protoc", "python3", "systemd-analyze")
	case SSH:
		return inPath("ssh", "scp", "sshd", "rsync")
	case Prometheus:
		return inPath("prometheus", "promtool", "curl")
	case Containers:
		return inPath("umoci", "skopeo", "docker-registry", "mksquashfs", "fsck.erofs")
	case Python:
		return probePython()
	case Browser:
		return inPath("chromium", "chromedriver")
	case Site:
		return inPath("mmdebstrap", "sfdisk", "mformat", "rpm", "make", "cc")
	case Cgroup:
		_, err := CgroupDir()
		return err
	case Gluster:
		return errors.Join(probeNetNS(), probeFUSE(), inPath("glusterd", "gluster", "mount.glusterfs"))
	case Ceph:
		return errors.Join(probeNetNS(), probeFUSE(), inPath("ceph-mon", "ceph-mgr", "ceph-osd", "ceph-mds", "ceph-fuse"))
	case Etcd:
		_, err := exec.LookPath("etcd")
		return err
	case Slurm:
		return errors.Join(probeNetNS(), inPath("slurmctld", "slurmd", "sbatch", "munged"))
	case KVM:
		return probeKVM()
	case HugePages:
		if err := probeRoot(); err != nil {
			return err
		}
		_, err := os.Stat(hugePages)
		return err
	case UFFD:
		return probeUFFD()
	case KSM:
		return probeKSM()
	case Swap:
		return probeSwap()
	case GuardPages:
		return probeGuardPages()
	case AVX:
		if !cpu.X86.HasAVX {
			return errors.New("the processor has no AVX")
		}
		return nil
	case NetNS:
		return probeNetNS()
	case FUSE:
		return probeFUSE()
	case Loop:
		return errors.Join(probeRoot(), exec.Command("losetup", "--find").Run())
	case GuestImage:
		_, err := guestDir()
		return err
	default:
		return fmt.Errorf("unknown tier %q", string(tier))
	}
}

// PythonProgram is the Python that sees the distribution's packages. The first one in PATH may not.
const PythonProgram = "/usr/bin/python3"

func probePython() error {
	// setuptools refuses to load after pip.
	said, err := exec.Command(PythonProgram, "-Ic", "import setuptools, pip, wheel, venv, pytest, xdist").CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w: %s", err, said)
	}
	return nil
}

// Paths of UEFI firmware for guests in Debian's package ovmf: the code, and the template of
// the variables, of which each guest gets a copy.
const (
	OVMFCode = "/usr/share/OVMF/OVMF_CODE_4M.fd"
	OVMFVars = "/usr/share/OVMF/OVMF_VARS_4M.fd"
)

// offered lists the tiers that this kernel can support. It leaves out KVM if
// there is neither a device /dev/kvm nor an entry for it in /proc/misc; if either
// exists, KVM is expected to work. It leaves out HugePages if the kernel has none of
// 2 MiB, and Loop if /dev has no loop devices, as in most containers. It leaves out KSM and Swap
// unless they are on, because tests do not change settings of the whole machine, and GuardPages and AVX
// if the kernel or the processor is too old.
func offered() []Tier {
	_, err := os.Stat("/dev/kvm")
	misc, readErr := os.ReadFile("/proc/misc") // each line is "number name" (proc_misc(5))
	kvm := err == nil || readErr != nil || hasWord(string(misc), "kvm")
	_, err = os.Stat(hugePages)
	huge := !errors.Is(err, os.ErrNotExist)
	_, err = os.Stat("/dev/loop-control")
	loop := err == nil
	return slices.DeleteFunc(Tiers(), func(t Tier) bool {
		return t == KVM && !kvm || t == HugePages && !huge || t == Loop && !loop ||
			slices.Contains([]Tier{KSM, Swap, GuardPages, AVX}, t) && probe(t) != nil
	})
}

// CgroupDir returns the top of the cgroup2 file system, or an error if cgroups cannot be created there.
func CgroupDir() (string, error) {
	for _, dir := range []string{"/sys/fs/cgroup", "/sys/fs/cgroup/unified"} { // without and with cgroup v1
		var fs unix.Statfs_t
		if unix.Statfs(dir, &fs) == nil && fs.Type == unix.CGROUP2_SUPER_MAGIC && unix.Access(dir, unix.W_OK) == nil {
			return dir, nil
		}
	}
	return "", errors.New("no writable cgroup2 file system")
}

func inPath(names ...string) error {
	for _, name := range names {
		if _, err := exec.LookPath(name); err != nil {
			return err
		}
	}
	return nil
}

func hasWord(text, word string) bool { return slices.Contains(strings.Fields(text), word) }

func probeRoot() error {
	if os.Geteuid() != 0 {
		return errors.New("not root")
	}
	return nil
}

func probeKVM() error {
	f, err := os.OpenFile("/dev/kvm", os.O_RDWR, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	v, err := unix.IoctlRetInt(int(f.Fd()), kvmGetAPIVersion)
	if err != nil {
		return fmt.Errorf("ioctl KVM_GET_API_VERSION: %w", err)
	}
	if v != kvmAPIVersion {
		return fmt.Errorf("KVM API version %d, want %d", v, kvmAPIVersion)
	}
	return nil
}

func probeUFFD() error {
	fd, _, errno := unix.Syscall(unix.SYS_USERFAULTFD, unix.O_CLOEXEC|unix.O_NONBLOCK, 0, 0)
	if errno != 0 {
		return fmt.Errorf("userfaultfd: %w", errno)
	}
	return unix.Close(int(fd))
}

func probeKSM() error {
	run, err := os.ReadFile("/sys/kernel/mm/ksm/run")
	if err == nil && !hasWord(string(run), "1") {
		err = errors.New("KSM is not running")
	}
	return err
}

func probeSwap() error {
	var info unix.Sysinfo_t
	err := unix.Sysinfo(&info)
	if err == nil && info.Totalswap == 0 {
		err = errors.New("no swap space")
	}
	return err
}

func probeGuardPages() error {
	const guardInstall = 102 // MADV_GUARD_INSTALL. For an empty range, madvise(2) only checks that it knows the advice.
	return os.NewSyscallError("madvise MADV_GUARD_INSTALL", unix.Madvise(nil, guardInstall))
}

func probeFUSE() error {
	if err := probeRoot(); err != nil {
		return err
	}
	f, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
	if err != nil {
		return err
	}
	return f.Close()
}

// probeNetNS creates a network namespace on a thread that ends afterwards, so
// that no other code runs in the namespace.
func probeNetNS() error {
	if err := probeRoot(); err != nil {
		return err
	}
	if err := thread.Throwaway(func() error { return unix.Unshare(unix.CLONE_NEWNET) }); err != nil {
		return fmt.Errorf("unshare CLONE_NEWNET: %w", err)
	}
	return nil
}

// GuestDir returns the directory with the kernel (vmlinuz) and the initial RAM
// disk (initrd.img) that tests boot. FERMATA_GUEST_DIR names it; the default is
// build/guest in the module. GuestDir fails the test if one of the files is missing.
func GuestDir(t testing.TB) string {
	t.Helper()
	dir, err := guestDir()
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

func guestDir() (string, error) {
	dir := os.Getenv(GuestDirEnv)
	if dir == "" {
		root, err := moduleRoot()
		if err != nil {
			return "", err
		}
		dir = filepath.Join(root, "build", "guest")
	}
	for _, name := range []string{"vmlinuz", "initrd.img"} {
		if _, err := os.Stat(filepath.Join(dir, name)); err != nil {
			return "", err
		}
	}
	return dir, nil
}

func moduleRoot() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for {
		mod, err := os.ReadFile(filepath.Join(dir, "go.mod"))
		if err == nil && strings.HasPrefix(string(mod), "module fermata\n") {
			return dir, nil
		}
		up := filepath.Dir(dir)
		if up == dir {
			return "", errors.New("the working directory is not inside module fermata")
		}
		dir = up
	}
}

// LoopDevice returns the path of a read-only block device with the content of a file, which exists until
// the test ends. It needs the tier Loop.
func LoopDevice(t testing.TB, file string) string {
	t.Helper()
	return loopDevice(t, file, "--read-only")
}

// WritableLoopDevice is like LoopDevice, but writes to the device change the file.
func WritableLoopDevice(t testing.TB, file string) string {
	t.Helper()
	return loopDevice(t, file)
}

func loopDevice(t testing.TB, file string, options ...string) string {
	t.Helper()
	Need(t, Loop)
	return machinetest.LoopDevice(t, file, options...)
}
