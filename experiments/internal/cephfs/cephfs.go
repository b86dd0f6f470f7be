// Package cephfs runs a private CephFS from Debian's packages: a monitor, a manager without modules, one storage daemon
// in memory, one metadata server, and any number of ceph-fuse clients.
//
// Nothing is authenticated, so all of them talk on the loopback device of a network namespace of their own. Timers and
// caches keep Ceph's defaults, because they decide what a site would see.
package cephfs

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"fermata/protocol/wait"
)

// Programs returns the programs that must be in PATH. ".ci/install ceph" installs them.
func Programs() []string {
	return []string{"ceph", "monmaptool", "ceph-mon", "ceph-mgr", "ceph-osd", "ceph-mds", "ceph-fuse"}
}

// Config says where a file system keeps its files. Both directories are absolute, and Start creates them.
type Config struct {
	Dir  string // for the state and the sockets, so its name must be short
	Logs string
}

// FS is a running file system. Its methods may be called concurrently.
type FS struct {
	cfg    Config
	anchor string // ID of the process that keeps the network namespace, and the administrator's mount

	mu        sync.Mutex
	processes map[string]*process // guarded by mu; the latest of each name
}

const (
	// budget limits the wait for a daemon or a tool.
	budget = 2 * time.Minute

	// Any ID will do, because the daemons can meet no others.
	clusterID = "fe47a7a0-0000-4000-8000-000000000001"
	monitor   = "[v2:127.0.0.1:3300]"
)

const settings = `[global]
fsid = ` + clusterID + `
mon_host = ` + monitor + `
public_addr = 127.0.0.1
cluster_addr = 127.0.0.1
ms_bind_msgr1 = false
auth_client_required = none
auth_cluster_required = none
auth_service_required = none

run_dir = %[1]s
crash_dir = %[1]s
admin_socket = %[1]s/$name.sock
mon_data = %[1]s/mon
mgr_data = %[1]s/mgr
osd_data = %[1]s/osd
mds_data = %[1]s/mds
log_file = %[2]s/$name.log
mon_cluster_log_file = %[2]s/cluster.log

# The manager is there only for statfs(2). Without modules, it has no telemetry.
mgr_module_path = %[1]s/mgr
mgr_initial_modules =

osd_objectstore = memstore
memstore_device_bytes = 8000000000
osd_pool_default_size = 1
osd_pool_default_pg_autoscale_mode = off
osd_crush_chooseleaf_type = 0
mon_data_avail_crit = 0
paxos_propose_interval = 0.1
mds_standby_count_wanted = 0

# As where the quota is on a directory below the mount point, statfs(2) does not show it.
client_quota_df = false
`

// Start returns when the file system serves. It needs root. The caller must call Stop, or end its PID namespace.
//
// On error: no process is left.
func Start(ctx context.Context, cfg Config) (*FS, error) {
	fs := &FS{cfg: cfg, processes: map[string]*process{}}
	for _, part := range []func(context.Context) error{fs.prepare, fs.startDaemons, fs.createExport} {
		if err := part(ctx); err != nil {
			fs.Stop()
			return nil, fmt.Errorf("start CephFS, with logs in %s: %w", cfg.Logs, err)
		}
	}
	return fs, nil
}

func (fs *FS) path(name string) string { return filepath.Join(fs.cfg.Dir, name) }

// prepare creates the directories, the settings and the namespaces.
func (fs *FS) prepare(ctx context.Context) error {
	err := os.MkdirAll(fs.cfg.Logs, 0o700)
	for _, name := range []string{"mon", "mgr", "osd", "mds", admin} {
		err = errors.Join(err, os.MkdirAll(fs.path(name), 0o700))
	}
	err = errors.Join(err, os.WriteFile(fs.path("ceph.conf"), fmt.Appendf(nil, settings, fs.cfg.Dir, fs.cfg.Logs), 0o600))
	if err != nil {
		return err
	}
	anchor := exec.Command("sleep", "infinity")
	anchor.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS}
	if err := fs.launch("anchor", anchor); err != nil {
		return err
	}
	fs.anchor = strconv.Itoa(anchor.Process.Pid)
	return fs.run(ctx, "ip link set lo up")
}

func (fs *FS) startDaemons(ctx context.Context) error {
	err := fs.run(ctx, `monmaptool --create --fsid "$0" --addv a "$1" monmap
		ceph-mon --id a --mkfs --monmap monmap
		ceph-osd --id 0 --mkfs --osd-uuid "$0" --no-mon-config`, clusterID, monitor)
	if err != nil {
		return err
	}
	if err := errors.Join(fs.startDaemon("mon", "a"), fs.run(ctx, `ceph osd new "$0"`, clusterID)); err != nil {
		return err
	}
	err = errors.Join(fs.startDaemon("osd", "0"), fs.startDaemon("mgr", "a"), fs.startDaemon("mds", "a"),
		fs.run(ctx, "ceph osd pool create metadata 4; ceph osd pool create data 4; ceph fs new fs metadata data"))
	if err != nil {
		return err
	}
	return fs.awaitServer(ctx)
}

func (fs *FS) startDaemon(kind, id string) error {
	return fs.launch(kind+"."+id, fs.command(context.Background(), "ceph-"+kind, "-f", "--id", id))
}

// await polls until ready succeeds, as long as the process with that name runs.
func (fs *FS) await(ctx context.Context, name string, ready func() error) error {
	ctx, cancel := context.WithTimeout(ctx, budget)
	defer cancel()
	var last error
	err := wait.Until(ctx, 100*time.Millisecond, func() (bool, error) {
		select {
		case <-fs.process(name).ended:
			return false, errors.New("it has ended")
		default:
			last = ready()
			return last == nil, nil
		}
	})
	if err != nil {
		return fmt.Errorf("wait for %s: %w", name, errors.Join(err, last))
	}
	return nil
}
