package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"fermata/experiments/internal/jobuser"
	"fermata/experiments/labrun"
)

// way is how Fermata starts the probe.
type way string

const (
	upEntry    way = "up"
	upExec     way = "exec"
	jobEntry   way = "job-entry"
	jobCommand way = "job"
	jobSrun    way = "job-srun"
	jobSSH     way = "job-ssh"
	runCommand way = "run"
	runSrun    way = "run-srun"
	runSSH     way = "run-ssh"
)

var allWays = []way{upEntry, upExec, jobEntry, jobCommand, jobSrun, jobSSH, runCommand, runSrun, runSSH}

// trial is the probe in one image, started in one way.
type trial struct {
	image string
	way   way
}

// question returns which answer of the real run-times counts for a way.
func (w way) question(i image) string {
	switch isEntry := w == upEntry || w == jobEntry; {
	case w == runCommand || w == runSrun || w == runSSH:
		return apptainerUser
	case i.isSIF() && isEntry:
		return apptainerEntry
	case i.isSIF():
		return apptainerCommand
	case isEntry:
		return dockerEntry
	}
	return dockerCommand
}

const (
	budget     = 10 * time.Minute // of a boot or a job; emulated guests are slow on a busy machine
	memory     = "192MiB"
	perCluster = 10 // guests
)

// bench runs the probe in a lab with two nodes. Each result goes to report, which several goroutines call.
type bench struct {
	workshop
	user   jobuser.User
	wanted map[trial]bool
	report func(i image, w way, got answer, err error)
}

func (b bench) wants(i image, ways ...way) bool {
	return slices.ContainsFunc(ways, func(w way) bool { return b.wanted[trial{i.name, w}] })
}

// reportFrom reports the answer with a label, which must be from that host.
func (b bench) reportFrom(i image, w way, output, label, host string, err error) {
	sif := "/images/" + i.name + ".sif" // these are the paths in the guest with the real run-times
	paths := strings.NewReplacer(b.user.Site, "/site", b.source(i), sif, `"`+i.name+`"`, `"`+i.name+`.sif"`)
	answers, hosts := probed(paths.Replace(output))
	if err == nil && hosts[label] != host {
		err = fmt.Errorf("the probe has not run in %s", host)
	}
	if err != nil {
		lines := slices.DeleteFunc(strings.Split(strings.TrimSpace(output), "\n"), func(line string) bool {
			return strings.Contains(line, "probe| ")
		})
		err = fmt.Errorf("%w\n%s", err, strings.Join(lines[max(0, len(lines)-40):], "\n"))
	}
	if b.wants(i, w) {
		b.report(i, w, answers[label], err)
	}
}

// cluster gives each image a guest, in which the entry point stays for "fermata exec".
func (b bench) cluster(ctx context.Context, images []image) error {
	lab, spec := b.user.Lab, "name: "+name+"\nguests:\n"
	for _, i := range images {
		app := ""
		if i.app != "" {
			app = ", app: " + i.app
		}
		spec += fmt.Sprintf("- {name: %s, memory: %s, accel: tcg, cmdline: probe.stay=1, container: {image: %q%s}}\n",
			i.name, memory, b.source(i), app)
	}
	if err := os.WriteFile(b.dir+"/cluster.yaml", []byte(spec), 0o600); err != nil {
		return err
	}
	if err := lab.Command(ctx, io.Discard, nil, "up", "-f", b.dir+"/cluster.yaml", "--wait=false"); err != nil {
		return err
	}
	for _, i := range images {
		var console, output strings.Builder
		err := labrun.Poll(ctx, budget, "the probe", func() (bool, error) {
			more, err := lab.Console(ctx, name, i.name, console.Len())
			if console.Write(more); strings.Contains(console.String(), "Kernel panic") {
				return false, errors.New("the guest has failed")
			}
			_, end, _ := strings.Cut(console.String(), "probe| end ")
			return strings.Contains(end, "\n"), err
		})
		b.reportFrom(i, upEntry, console.String(), "entry", i.name, err)
		if err == nil && b.wants(i, upExec) {
			line := slices.Concat([]string{"exec", name + "/" + i.name, "--"}, probeLine("command"))
			err = lab.Command(ctx, &output, nil, line...)
		}
		b.reportFrom(i, upExec, output.String(), "command", i.name, err)
	}
	return lab.Command(ctx, io.Discard, nil, "down", name)
}

// jobs returns a function for each job that the trials of an image need.
func (b bench) jobs(ctx context.Context, i image) (all []func(id int)) {
	if b.wants(i, jobEntry) {
		all = append(all, func(id int) {
			output, err := b.job(ctx, id, false, []string{"job", "run"}, append(appFlags(i), "--container", b.source(i)))
			b.reportFrom(i, jobEntry, output, "entry", "g1", err)
		})
	}
	withCommand := func(command, srun, ssh way, verb []string, image ...string) {
		if !b.wants(i, command, srun, ssh) {
			return
		}
		ranks, probe := b.wants(i, srun, ssh), probeLine("command")
		if ranks {
			probe = probeLine("command", "-ranks")
		}
		all = append(all, func(id int) {
			output, err := b.job(ctx, id, ranks, verb, slices.Concat(appFlags(i), image, probe))
			b.reportFrom(i, command, output, "command", "g1", err)
			b.reportFrom(i, srun, output, "srun", "g2", err)
			b.reportFrom(i, ssh, output, "ssh", "g2", err)
		})
	}
	withCommand(jobCommand, jobSrun, jobSSH, []string{"job", "run"}, "--container", b.source(i), "--")
	withCommand(runCommand, runSrun, runSSH, []string{"run"}, b.source(i))
	return all
}

// job runs a verb of fermata as the ordinary user, and returns its output.
func (b bench) job(ctx context.Context, id int, twoNodes bool, verb, args []string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, budget)
	defer cancel()
	u, job, nodes := b.user, strconv.Itoa(id), []string{"n1"}
	flags := []string{"--job", job, "--interval", "never", "--memory", memory, "--vcpus", "1"}
	if twoNodes {
		nodes, flags = append(nodes, "n2"), append(flags, u.TwoNodes()...)
	}
	if err := u.Begin(ctx, job, nodes...); err != nil {
		return "", err
	}
	cmd := u.Command(ctx, slices.Concat([]string{"sh", b.dir + "/caller.sh", u.Home()}, u.Variables(),
		[]string{u.Lab.Fermata}, verb, flags, args)...)
	cmd.Dir, cmd.WaitDelay = u.Site+"/work", time.Minute
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	output, err := cmd.CombinedOutput()
	return string(output), errors.Join(err, u.End(context.WithoutCancel(ctx), job, nodes...))
}
