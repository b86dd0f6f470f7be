package pid1

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/mkdirs"
)

// followConventions does what the authors of images take for granted, because Docker or Apptainer does it. A guest
// boots without any of it, as when its disk is full.
func followConventions(p plan.Plan) {
	const mounts = "/etc/mtab"
	if info, err := os.Lstat(mounts); err != nil || info.Mode().IsRegular() {
		_, _ = os.Remove(mounts), os.Symlink("/proc/mounts", mounts)
	}
	replaceShutdownApplets()
	if p.Environment.Apptainer { // it has those of the host
		for _, dir := range []string{"/tmp", "/var/tmp"} {
			if info, err := os.Stat(dir); (err != nil || info.Mode()&0o002 == 0) && mkdirs.All(dir) == nil {
				_ = os.Chmod(dir, fs.ModeSticky|0o777)
			}
		}
		return
	}
	// See WithCommonOptions in Docker's daemon/oci_linux.go.
	_ = errors.Join(os.WriteFile("/proc/sys/net/ipv4/ip_unprivileged_port_start", []byte("0"), 0),
		os.WriteFile("/proc/sys/net/ipv4/ping_group_range", []byte("0 2147483647"), 0))
}

// replaceShutdownApplets puts our commands in the place of those of the image's BusyBox. These ask for a shutdown with
// SIGTERM, SIGUSR1 and SIGUSR2, which belong to the program.
func replaceShutdownApplets() {
	busybox, err := os.Stat("/bin/busybox")
	if err != nil {
		if busybox, err = os.Stat("/usr/bin/busybox"); err != nil {
			return
		}
	}
	for _, dir := range []string{"/sbin", "/bin", "/usr/sbin", "/usr/bin"} {
		for _, name := range plan.ShutdownCommands {
			path := filepath.Join(dir, name)
			if info, err := os.Stat(path); err == nil && os.SameFile(info, busybox) && os.Remove(path) == nil {
				_ = os.Symlink(plan.Init, path)
			}
		}
	}
}
