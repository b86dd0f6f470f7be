// Package jobuser is an ordinary user of a lab, who runs containers in jobs. The batch system has nothing but a prolog,
// a launcher and an epilog.
package jobuser

import (
	"context"
	"errors"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"

	"fermata/experiments/deb"
	"fermata/experiments/internal/containers"
	"fermata/experiments/labrun"
)

// ID is that of the user and of the group.
const ID = 65534

// launcher starts the job's anchors on n1 and n2. Its fifth argument is the directory of n1's jobs.
const launcher = `trap 'kill $anchors' TERM
fermata=$1 flag=$4 nodes=${5%/n1/jobs}
shift 5
for node in n1 n2; do
	"$fermata" job anchor "$flag" "$nodes/$node/jobs" "$@" &
	anchors="$anchors $!"
done
wait; wait`

// siteScript runs above the lab's directory. It gives the user what a site would: a kernel, a cache, and directories.
const siteScript = `guests=$1 user=$2
chmod 755 . fermata fermata-init lab lab/nodes lab/nodes/*
mkdir -m 1777 cache
mkdir boot
cp -rH "$guests/vmlinuz" "$guests/modules" boot
printf %s "$3" >launcher
chmod -R a+rX boot launcher
install -d -m 700 -o "$user" -g "$user" home work`

// User has the directories home and work in Site.
type User struct {
	Lab  *labrun.Lab
	Site string // the directory above the lab's
}

// New admits the user to the lab of a labrun.Scratch.
func New(ctx context.Context, lab *labrun.Lab, guestDir string) (User, error) {
	u := User{Lab: lab, Site: filepath.Dir(lab.Dir)}
	guestDir, err := filepath.Abs(guestDir)
	if err == nil {
		_, err = containers.Provide(ctx, lab.Fermata, guestDir)
	}
	if err == nil {
		_, err = deb.Output(ctx, u.Site, "sh", "-ec", siteScript, "sh", guestDir, strconv.Itoa(ID), launcher)
	}
	return u, err
}

// Home returns the user's home directory.
func (u User) Home() string { return filepath.Join(u.Site, "home") }

// TwoNodes returns the flags of a job on n1 and n2.
func (u User) TwoNodes() []string {
	return []string{"--nodes", "2", "--launcher", "sh " + u.Site + "/launcher"}
}

// Variables returns those that the site sets for fermata.
func (u User) Variables() []string {
	return []string{
		"FERMATA_JOBS_DIR=" + filepath.Join(u.Lab.Dir, "nodes", "n1", "jobs"),
		"FERMATA_CONTAINER_CACHE=" + u.Site + "/cache", "FERMATA_CONTAINER_KERNEL=" + u.Site + "/boot/vmlinuz",
	}
}

// Command returns a command that runs on n1, in the user's home.
func (u User) Command(ctx context.Context, line ...string) *exec.Cmd {
	agent, err := u.Lab.AgentPID("n1")
	id := strconv.Itoa(ID)
	enter := []string{"-t", strconv.Itoa(agent), "-n", "-S", id, "-G", id}
	cmd := exec.CommandContext(ctx, "nsenter", append(enter, line...)...)
	cmd.Dir, cmd.Err = u.Home(), errors.Join(cmd.Err, err)
	cmd.Env = append(u.Variables(), "PATH=/usr/bin:/bin", "HOME="+u.Home())
	return cmd
}

// Begin runs the prolog of a job on these nodes.
func (u User) Begin(ctx context.Context, job string, nodes ...string) error {
	return u.hook(ctx, nodes, "job", "begin", "--job", job, "--user", strconv.Itoa(ID))
}

// End runs the epilog.
func (u User) End(ctx context.Context, job string, nodes ...string) error {
	return u.hook(ctx, nodes, "job", "end", "--job", job)
}

func (u User) hook(ctx context.Context, nodes []string, args ...string) (err error) {
	for _, node := range nodes {
		config := []string{"--config", filepath.Join(u.Lab.Dir, "nodes", node, "agent.yaml")}
		_, hookErr := deb.Output(ctx, "", u.Lab.Fermata, slices.Concat(args, config)...)
		err = errors.Join(err, hookErr)
	}
	return err
}
