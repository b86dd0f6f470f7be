// Package slurmsite runs a real Slurm beside a lab: munged, slurmctld, and a slurmd on each node, with two ordinary
// users. Each machine has its own /etc, /run and /usr, in a mount namespace. So the samples in configs are
// installed as they are, and nothing on the host changes.
//
// A rootless site has no lab, and nothing of Fermata but a bundle that its users can read.
package slurmsite

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"fermata/experiments/labrun"
	"fermata/internal/atomicfile"
)

// The users, and the machine of slurmctld.
const (
	Alice, Bob = "alice", "bob"
	Root       = "root"
	Head       = "head"
)

// UIDs has the ID of each ordinary user.
var UIDs = map[string]int{Alice: 61001, Bob: 61002}

// Nodes are the compute nodes. Slurm and Fermata know them by the same names.
var Nodes = []string{"n1", "n2", "n3"}

// Programs are the programs that a site needs besides those of a lab.
var Programs = []string{"slurmctld", "slurmd", "sbatch", "munged", "nsenter", "unshare", "ip", "cc", "etcd", "curl"}

const budget = 2 * time.Minute // of each wait

// onDisk is the place for the large files that jobs write. In memory, they would count against a job's --mem.
const onDisk = "/var/tmp"

// Config says what a site runs.
type Config struct {
	Fermata  string // path of the binary; empty: build one
	Configs  string // the directory with the samples
	GuestDir string
	Replicas bool   // two coordinators, and three etcd members
	Members  int    // how many users it has beside Alice and Bob
	Settings string // further lines of slurm.conf
	Rootless bool   // no daemons, hooks or settings of Fermata; jobs bring their own
}

// Site is a running installation.
//
// Concurrency: several goroutines may run commands and jobs at the same time.
type Site struct {
	Lab        *labrun.Scratch // nil on a rootless site, like Repository
	Repository *labrun.FaultyRepository
	GuestDir   string // a copy that all users can read

	cfg      Config
	dir      string
	cache    string   // of containers; see OfferContainers
	cgroups  []string // the site's group in each hierarchy that Slurm uses
	machines map[string]*machine
}

func (s *Site) path(parts ...string) string {
	return filepath.Join(append([]string{s.dir}, parts...)...)
}

// Home returns the home directory of a user, which is the same on all machines and on the host.
func (s *Site) Home(user string) string { return s.path("home", user) }

// HasCgroups reports whether Slurm confines jobs. That of Debian 12 needs systemd for version 2 of control groups, so
// a site uses them only if the host has version 1.
func (s *Site) HasCgroups() bool { return len(s.cgroups) > 0 }

// Version returns the version of the installed Slurm, such as "22.05.8", or an empty string.
var Version = sync.OnceValue(func() string {
	out, _ := exec.Command("slurmd", "-V").Output() // Start reports that it is missing
	_, version, _ := strings.Cut(strings.TrimSpace(string(out)), " ")
	return version
})

// Expedites reports whether Slurm has requeue_delay and --requeue=expedite.
func Expedites() bool { return Version() >= "25.11" }

// Start starts a site, and returns when all nodes are idle. The caller must call End. After an error, nothing is left.
func Start(ctx context.Context, cfg Config) (_ *Site, err error) {
	parent := "/dev/shm" // users must be able to reach it
	if cfg.Rootless {
		parent = onDisk // for the jobs' checkpoints
	}
	if cfg.Fermata != "" {
		if cfg.Fermata, err = filepath.Abs(cfg.Fermata); err != nil {
			return nil, err
		}
	}
	s := &Site{cfg: cfg, machines: map[string]*machine{}}
	if s.dir, err = os.MkdirTemp(parent, "fermata-site-"); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(fmt.Errorf("start Slurm: %w\n%s", err, s.Logs()), s.End())
		}
	}()
	if err := errors.Join(s.makeCgroups(), s.installSlurm(ctx)); err != nil {
		return nil, err
	}
	provide := s.installFermata
	if cfg.Rootless {
		provide = s.unpackBundle
	}
	if err := provide(ctx); err != nil {
		return nil, err
	}
	if err := s.addMembers(ctx); err != nil {
		return nil, err
	}
	for _, name := range append([]string{Head}, Nodes...) {
		if err := s.addMachine(ctx, name); err != nil {
			return nil, err
		}
	}
	head := s.machines[Head]
	err = head.daemon(Root, "munged", "--foreground", "--force", "--socket", s.path("munge/munge.socket.2"), "--key-file", s.path("munge/key"),
		"--pid-file", s.path("munge/pid"), "--seed-file", s.path("munge/seed"))
	if err == nil {
		err = labrun.Poll(ctx, budget, "munged", func() (bool, error) { _, err := os.Stat(s.path("munge/munge.socket.2")); return err == nil, nil })
	}
	if err := errors.Join(err, head.daemon(Root, "slurmctld", "-D", "-c")); err != nil {
		return nil, err
	}
	for _, node := range Nodes {
		if err := s.machines[node].daemon(Root, "slurmd", "-D"); err != nil {
			return nil, err
		}
	}
	return s, s.AwaitIdle(ctx)
}

// slurmScript installs Slurm and its users. Its working directory is that of the site.
const slurmScript = `chmod 755 .
mkdir -p munge log state bin local/lib guest
cp "$GUESTS/vmlinuz" "$GUESTS/initrd.img" "$GUESTS/initrd-disks.img" guest
cp -a /etc etc
rm -rf etc/slurm etc/fermata
mkdir etc/slurm
cp -r "$CONFIGS" configs
printf '%s' "$SLURM_TEXT" >etc/slurm/slurm.conf
echo ConstrainRAMSpace=yes >etc/slurm/cgroup.conf
printf '%s\n' '127.0.0.1 localhost' '10.99.0.1 head' '10.99.0.11 n1' '10.99.0.12 n2' '10.99.0.13 n3' >hosts
mv hosts etc/hosts
for user in $USERS; do
	name=${user%:*} id=${user#*:}
	sed -i "/^$name:/d" etc/passwd etc/group
	echo "$name:*:$id:$id::$PWD/home/$name:/bin/sh" >>etc/passwd # with x, su would need an entry in shadow
	echo "$name:x:$id:" >>etc/group
	install -d -m 700 -o "$id" -g "$id" "home/$name"
done
chmod 755 home
chmod -R a+rX bin local guest configs etc/slurm etc/hosts munge
chown -R slurm state log
(umask 77; printf '%s' "$MUNGE_KEY" >munge/key)
`

// fermataScript installs our software and the samples, likewise.
const fermataScript = `mkdir head etc/fermata
cp "$FERMATA" bin/fermata
cc -shared -fPIC -Wall -Wextra -Werror -o local/lib/spank_fermata.so configs/slurm/spank_fermata.c
cp configs/slurm/fermata-hook configs/slurm/*.conf etc/slurm
printf '%s\n' 'Include fermata.conf' PrologSlurmctld=/etc/slurm/fermata-hook >>etc/slurm/slurm.conf
chmod -R a+rX bin local etc/slurm
cp "$LAB"/certs/operator.* "$LAB/certs/ca.crt" head
sed -n '/^coordinators:/,/^[a-z]/{s/^coordinators:/coordinator:/p;/^ /p}' "$LAB/nodes/n1/agent.yaml" >head/operator.yaml
chown -R slurm head
`

func (s *Site) installSlurm(ctx context.Context) error {
	configs, configsErr := filepath.Abs(s.cfg.Configs)
	guests, guestsErr := filepath.Abs(s.cfg.GuestDir)
	if err := errors.Join(configsErr, guestsErr); err != nil {
		return err
	}
	s.GuestDir = s.path("guest")
	return s.install(ctx, slurmScript, "CONFIGS="+configs, "GUESTS="+guests,
		"SLURM_TEXT="+s.slurmConf(), "MUNGE_KEY="+rand.Text()+rand.Text(), fmt.Sprintf("USERS=%s:%d %s:%d", Alice, UIDs[Alice], Bob, UIDs[Bob]))
}

// installFermata starts the lab, whose daemons are those of the site.
func (s *Site) installFermata(ctx context.Context) (err error) {
	parent := filepath.Dir(s.dir)
	if s.Repository, err = labrun.NewFaultyRepository(parent); err != nil {
		return err
	}
	s.Lab, err = labrun.NewScratchOf(ctx, parent, "slurm", len(Nodes), func(l *labrun.Lab) {
		if l.Args = []string{"--repository", s.Repository.Path}; s.cfg.Replicas {
			l.Args = append(l.Args, "--coordinators", "2")
		}
		if s.cfg.Fermata != "" {
			l.Fermata = s.cfg.Fermata
		}
	})
	if err != nil {
		return err
	}
	s.Repository.Tidy()
	return s.install(ctx, fermataScript, "FERMATA="+s.Lab.Fermata, "LAB="+s.Lab.Dir)
}

func (s *Site) install(ctx context.Context, script string, variables ...string) error {
	cmd := exec.CommandContext(ctx, "sh", "-ec", script)
	cmd.Dir, cmd.Env = s.dir, append(os.Environ(), variables...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("install: %w: %s", err, out)
	}
	return nil
}

// slurmConf returns slurm.conf. Only the timers of the scheduler differ from those of a real site: they are shorter.
func (s *Site) slurmConf() string {
	confinement := "ProctrackType=proctrack/linuxproc"
	if s.HasCgroups() {
		confinement = "ProctrackType=proctrack/cgroup\nTaskPlugin=task/cgroup"
	}
	memory := 512 // MiB for each processor
	if s.Rootless() {
		memory = 768 // a job's daemons count against it
	}
	var requeues string
	if Expedites() {
		requeues = ",requeue_delay=2\nSlurmctldParameters=enable_expedited_requeue"
	}
	return strings.ReplaceAll(`ClusterName=site
SlurmctldHost=head
SlurmUser=slurm
StateSaveLocation=DIR/state
SlurmdSpoolDir=/run/slurmd
SlurmctldPidFile=DIR/state/pid
SlurmctldLogFile=DIR/log/slurmctld.log
SlurmdLogFile=DIR/log/slurmd-%n.log
SlurmdParameters=config_overrides
SelectType=select/cons_tres
SelectTypeParameters=CR_Core_Memory
DefMemPerCPU=`+fmt.Sprint(memory)+`
PreemptType=preempt/partition_prio
PreemptMode=REQUEUE
ReturnToService=2
SlurmdTimeout=15
MessageTimeout=10
PrologEpilogTimeout=15
SchedulerParameters=bf_interval=2,sched_interval=1,batch_sched_delay=0`+requeues+`
`+confinement+`
# All nodes share one clock, so credentials may expire soon. A requeued job then waits 11 s.
AuthInfo=cred_expire=10
NodeName=n[1-3] CPUs=16 RealMemory=`+fmt.Sprint(16*memory)+`
PartitionName=main Nodes=ALL Default=YES DefaultTime=30 PriorityTier=1 GraceTime=60
PartitionName=urgent Nodes=ALL DefaultTime=5 PriorityTier=2 PreemptMode=OFF
`, "DIR", s.dir) + s.cfg.Settings
}

// Sample returns the path of a file in configs that users can read.
func (s *Site) Sample(name string) string { return s.path("configs", name) }

// SetHookFlags adds flags to the hook on all machines, in place of earlier ones.
func (s *Site) SetHookFlags(flags string) error {
	sample, err := os.ReadFile(s.Sample("slurm/fermata-hook"))
	if err != nil {
		return err
	}
	path := s.path("etc/slurm/fermata-hook") // a new file, because the old one may be running
	script := strings.TrimSpace(string(sample)) + " " + flags + "\n"
	return atomicfile.Write(path, []byte(script), atomicfile.Options{Mode: 0o755})
}

// AwaitIdle waits until all nodes are idle. It returns an error at once if one is drained.
func (s *Site) AwaitIdle(ctx context.Context) error {
	var said string
	err := labrun.Poll(ctx, budget, "all nodes to be idle", func() (bool, error) {
		said, _ = s.Run(ctx, Head, Root, "sinfo", "--noheader", "--Node", "--partition=main", "--format=%N %T %E") // it may not answer yet
		if strings.Contains(said, " drain") {
			return false, errors.New("a node is drained")
		}
		return strings.Count(said, " idle ") == len(Nodes), nil
	})
	if err != nil {
		return fmt.Errorf("%w: %s", err, said)
	}
	return nil
}

// Fermata runs an operator's command, and decodes its output into into, unless that is nil.
func (s *Site) Fermata(ctx context.Context, into any, args ...string) error {
	if into != nil {
		args = append(args, "-o", "json")
	}
	return s.Lab.Command(ctx, io.Discard, into, args...)
}

// Logs returns the ends of the logs of Slurm and of the lab.
func (s *Site) Logs() string {
	files, _ := filepath.Glob(s.path("log", "*.log")) // well-formed
	var all string
	for _, f := range files {
		all += f + ":\n" + labrun.Tail(f) + "\n"
	}
	if s.Lab != nil {
		all += s.Lab.Logs()
	}
	return all
}

// End ends all processes of the site, and removes its files.
func (s *Site) End() error {
	var errs []error
	for _, m := range s.machines {
		errs = append(errs, m.end())
	}
	if s.Lab != nil {
		errs = append(errs, s.Lab.End())
	}
	if s.Repository != nil {
		errs = append(errs, s.Repository.End())
	}
	return errors.Join(append(errs, s.removeCgroups(), os.RemoveAll(s.dir), os.RemoveAll(s.cache))...)
}
