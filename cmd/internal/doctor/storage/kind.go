package storage

import (
	"os"
	"path/filepath"
	"slices"
	"strings"

	"fermata/protocol/text"
)

// kind is what a repository gets from a mount.
type kind struct {
	verdict
	name           string
	shared         bool // other machines can mount it
	squashesOthers bool // this machine exports it, and squashes root
	locks          locks
	quotaTool      string // shows the quotas that a client cannot read by itself; empty: it can
}

// Section 13 of imageio/FORMAT.md explains why a sweep needs caches that are never stale.
const (
	pruneRisk   = "so a prune during a checkpoint may remove its data"
	pruneRemedy = "prune only while no checkpoint is being taken"
)

func kindOf(m mount, cfg Config) kind {
	switch m.FSType {
	case "nfs", "nfs4":
		return nfs(m)
	case "lustre":
		return lustre(m)
	case "beegfs":
		return beegfs(m, cfg.Root)
	case "ceph", "fuse.ceph-fuse":
		return ceph(m)
	case "gpfs":
		return kind{name: "GPFS", shared: true, locks: locks{reach: everywhere}, quotaTool: "mmlsquota"}
	case "fuse.glusterfs":
		k := kind{name: "GlusterFS", shared: true, locks: locks{reach: everywhere}, quotaTool: "gluster volume quota"}
		k.warn(pruneRemedy, "its clients may cache names, %s", pruneRisk)
		return k
	case "tmpfs", "ramfs", "devtmpfs":
		k := local(m, cfg)
		k.warn("put the repository on a disk", "it is in memory, so no checkpoint survives a reboot")
		return k
	case "ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "bcachefs", "overlay":
		return local(m, cfg)
	}
	k := kind{name: text.Shown(m.FSType), shared: true, quotaTool: "its own tools"}
	k.warn("it needs hard links, and an fsync that works for directories; if it caches names, "+pruneRemedy,
		"Fermata does not know this file system")
	return k
}

// nfs follows nfs(5). The kernel shows actimeo and noac as the four times, and omits those that have their defaults
// (nfs_show_mount_options in fs/nfs/super.c).
func nfs(m mount) kind {
	k := kind{
		name: strings.TrimSpace("NFS " + m.value("vers")), shared: true,
		locks: locks{reach: everywhere}, quotaTool: "quota on its server",
	}
	if !m.has("lookupcache=none") || !m.has("acregmax=0") || !m.has("acdirmax=0") {
		k.warn("mount it with lookupcache=none,actimeo=0 on all machines, or "+pruneRemedy,
			"its caches may be stale, %s", pruneRisk)
	}
	if m.has("soft", "softerr") {
		k.warn("mount it with hard", "it is soft, so calls fail in an outage, and may still take effect later")
	}
	if m.has("nolock", "local_lock=all", "local_lock=posix") {
		k.locks = locks{reach: thisMachine, remedy: "mount it without nolock and local_lock"}
	}
	return k
}

// lustre follows mount.lustre(8). Older clients show no option at all for noflock (ll_show_options in llite_lib.c).
func lustre(m mount) kind {
	k := kind{name: "Lustre", shared: true, locks: locks{reach: nowhere, remedy: "mount it with flock"}}
	switch {
	case m.has("localflock"):
		k.locks.reach = thisMachine
	case m.has("flock"):
		k.locks.reach = everywhere
	}
	return k
}

// ceph follows Documentation/filesystems/ceph.rst of Linux.
func ceph(m mount) kind {
	k := kind{name: "CephFS (kernel client)", shared: true, locks: locks{reach: everywhere}}
	if m.FSType != "ceph" {
		k.name = "CephFS (ceph-fuse)"
	}
	if !m.has("recover_session=clean") {
		k.notes = append(k.notes, "an evicted client needs a new mount")
	}
	return k
}

// beegfs follows the source of its client. FhgfsOps_fsync returns at once for a directory, and reaches the servers'
// disks only with tuneRemoteFSync.
func beegfs(m mount, root string) kind {
	k := kind{name: "BeeGFS", shared: true, quotaTool: "the tools of BeeGFS"}
	k.warn("protect its metadata servers from power failures, or copy important checkpoints with fermata repo copy",
		`it ignores the fsync of a directory, so a "durable" checkpoint can vanish if a server crashes`)
	file := m.value("cfgFile")
	settings := beegfsSettings(root, file)
	if settings == nil {
		k.warn("make sure that sysCreateHardlinksAsSymlinks is false, and tuneRemoteFSync is true",
			"the settings of its client are not in /proc/fs/beegfs")
		return k
	}
	set := func(what string) string {
		return "set " + what + " in " + text.Shown(settings["cfgFile"]) + ", and remount"
	}
	isOn := func(key string) bool { return settings[key] != "" && settings[key] != "0" }
	if isOn("sysCreateHardlinksAsSymlinks") {
		k.fail(set("sysCreateHardlinksAsSymlinks = false"), "it makes hard links as symbolic links, which lose checkpoints")
	}
	if settings["tuneRemoteFSync"] == "0" {
		k.warn(set("tuneRemoteFSync = true"), "fsync leaves even the data of files in the memory of its servers")
	}
	for _, key := range []string{"tuneFileSubentryCacheValidityMS", "tuneENOENTCacheValidityMS"} {
		if isOn(key) {
			k.warn(set(key+" = 0"), "%s lets its caches be stale, %s", key, pruneRisk)
		}
	}
	k.locks = locks{reach: thisMachine, remedy: set("tuneUseGlobalFileLocks = true")}
	if isOn("tuneUseGlobalFileLocks") {
		k.locks.reach = everywhere
	}
	return k
}

// beegfsSettings returns the settings in force of the client that was mounted with a configuration file, or nil. Each
// client has a directory, and prints its switches as 0 or 1 (ProcFsHelper_readV2_config).
func beegfsSettings(root, file string) map[string]string {
	paths, _ := filepath.Glob(root + "/proc/fs/beegfs/*/config") // the pattern is well-formed
	for _, path := range paths {
		data, _ := os.ReadFile(path) // it may have been unmounted
		settings := map[string]string{}
		for line := range strings.Lines(string(data)) {
			key, value, _ := strings.Cut(line, "=")
			settings[strings.TrimSpace(key)] = strings.TrimSpace(value)
		}
		if len(settings) > 0 && (settings["cfgFile"] == file || file == "" && len(paths) == 1) {
			return settings
		}
	}
	return nil
}

// local describes a file system that other machines see only if this one exports it.
func local(m mount, cfg Config) kind {
	k := kind{name: m.FSType, locks: locks{reach: everywhere}}
	options, exported := exportOf(m, cfg)
	k.squashesOthers = slices.Contains(options, "root_squash") || slices.Contains(options, "all_squash")
	switch {
	case slices.Contains(options, "async"):
		k.warn("export it with sync", `NFS exports it with async, so a "durable" checkpoint can vanish in a crash`)
	case exported:
		k.notes = append(k.notes, "local, and exported by NFS")
	case cfg.Others != "":
		k.warn("mount one shared file system on the coordinators and all nodes", "it is local, but %s", cfg.Others)
	default:
		k.notes = append(k.notes, "local, so it serves only this machine")
	}
	// See ext4(5), btrfs(5), and "Volatile mount" in Documentation/filesystems/overlayfs.rst of Linux.
	for _, option := range []string{"nobarrier", "barrier=0", "volatile", "fsync=volatile"} {
		if m.has(option) {
			k.warn("mount it without "+option, `with %s, a "durable" checkpoint can vanish in a power failure`, option)
		}
	}
	return k
}

// exportOf returns the options of all exports of the kernel's NFS server that contain the repository. exportfs(8) keeps
// them in lines such as "/srv	*(rw,sync)".
func exportOf(m mount, cfg Config) (options []string, exported bool) {
	table, _ := os.ReadFile(cfg.Root + "/var/lib/nfs/etab") // few machines have one
	for line := range strings.Lines(string(table)) {
		path, rest, _ := strings.Cut(line, "\t")
		_, list, _ := strings.Cut(strings.TrimRight(rest, ")\n"), "(")
		path, own := unescape(path), strings.Split(list, ",")
		if isBelow(cfg.Dir, path) && (isBelow(path, m.Mountpoint) || slices.Contains(own, "crossmnt")) {
			options, exported = append(options, own...), true
		}
	}
	return options, exported
}
