package main

import (
	"cmp"
	"maps"
	"path"
	"regexp"
	"slices"
	"strings"
)

// difference is one between Fermata and the real run-times. docs/container-differences.md has an item for each, which
// begins with its title. Its function changes the answer that is wanted, and as little of it as it can.
type difference struct {
	title string
	apply func(c comparison)
}

// comparison is one of the probe's answer under Fermata with a recorded one.
type comparison struct {
	image
	way       way
	all       record
	got, want answer
}

func (c comparison) is(ways ...way) bool { return slices.Contains(ways, c.way) }
func (c comparison) asUser() bool        { return c.is(runCommand, runSrun, runSSH) }
func (c comparison) inJobCommand() bool  { return c.asUser() || c.is(jobCommand, jobSrun, jobSSH) }
func (c comparison) likeApptainer() bool { return c.isSIF() || c.asUser() }

// text returns the wanted value of a fact that is in quotes.
func (c comparison) text(name string) string    { return strings.Trim(c.want[name], `"`) }
func (c comparison) setText(name, value string) { c.want[name] = `"` + value + `"` }

// change replaces a value only if it is the old one.
func (c comparison) change(name, old, value string) {
	if c.want[name] == old {
		c.want[name] = value
	}
}

// add accepts variables whose names match a pattern, unless the real run-time has them.
func (c comparison) add(patterns ...string) {
	for name, value := range c.got {
		for _, pattern := range patterns {
			if matches, _ := path.Match("env."+pattern, name); matches && c.want[name] == "" { // the patterns are valid
				c.want[name] = value
			}
		}
	}
}

// moveTo wants a directory that is a home or in it.
func (c comparison) moveTo(home, below, access string) {
	c.setText("dir", cmp.Or(c.home, home)+below)
	if c.want["env.PWD"] != "" {
		c.want["env.PWD"] = c.want["dir"]
	}
	c.want["dir.access"] = access
}

// unfitForScript matches a variable that Apptainer does not write correctly into the script of a SIF.
var unfitForScript = regexp.MustCompile("^[^=]*[.-]|[\n`]")

var differences = []difference{
	{"The program is not the first process.", func(c comparison) { c.want["first-process"] = "no" }},
	{"`PATH` is longer.", func(c comparison) {
		before := "/.fermata/bin:"
		if c.inJobCommand() {
			before = "/.fermata/job-bin:" + before
		}
		c.setText("env.PATH", before+c.text("env.PATH")+":/.fermata/tools")
		c.change("sort", "none", "/.fermata/tools/sort")
	}},
	{"There are more variables.", func(c comparison) {
		c.add("HOSTNAME", "OMPI_MCA_plm_rsh_agent", "PRTE_MCA_plm_ssh_agent", "HYDRA_LAUNCHER_EXEC",
			"I_MPI_HYDRA_BOOTSTRAP_EXEC")
		if c.inJobCommand() {
			c.add("FERMATA_*", "OMPI_*", "PRTE_*", "HYDRA_*", "I_MPI_HYDRA_*")
			c.want["env.PWD"] = c.want["dir"]
		}
		if c.is(jobSrun, runSrun) {
			c.add("SLURM_*", "SLURMD_NODENAME", "TMPDIR")
		}
		if c.is(jobSrun, jobSSH, runSrun, runSSH) {
			c.want["env.HOSTNAME"] = "the host's name"
		}
	}},
	{"A service has a terminal.", func(c comparison) {
		if c.is(upEntry) {
			maps.Copy(c.want, answer{"fd.0": "terminal", "fd.1": "terminal", "fd.2": "terminal", "/dev/tty": "ok"})
		}
	}},
	{"Logins and tasks read from a pipe.", func(c comparison) {
		if c.is(upExec, jobSrun, jobSSH, runSrun, runSSH) {
			c.want["fd.0"] = "pipe"
		}
	}},
	{"`ssh` leaves out `OLDPWD` and `SHLVL`.", func(c comparison) {
		if c.is(jobSSH, runSSH) {
			delete(c.want, "env.OLDPWD")
			delete(c.want, "env.SHLVL")
		}
	}},
	{"The limits are those of a compute node.", func(c comparison) {
		if !c.asUser() {
			maps.Copy(c.want, answer{"limit.nofile": "65536 1048576", "limit.memlock": "-1 -1", "limit.core": "0 -1"})
		}
	}},
	{"The home and `/tmp` exist.", func(c comparison) {
		c.change("home", "missing", "writable")
		c.change("/tmp", "missing", "writable")
	}},
	{"The user can write to more directories.", func(c comparison) {
		ownsBoth := c.is(jobCommand, jobSrun, jobSSH)
		if ownsBoth && c.text("env.HOME") != "/" {
			c.want["home"] = "writable"
		}
		if dir := c.text("dir"); dir != "/" && (ownsBoth || !strings.Contains(c.setup, dir[1:])) {
			c.want["dir.access"] = "writable"
		}
	}},
	{"Without a working directory, commands start in the home.", func(c comparison) {
		if c.text("dir") != "/" && !c.is(runSSH) {
			return
		}
		home, access := c.text("env.HOME"), c.want["home"]
		if home == "/" && c.is(jobCommand, jobSrun, jobSSH) {
			if home, access = "/home/container", "writable"; c.want["user"] == "0 0" {
				home = "/root"
			}
		}
		switch {
		case c.is(upExec, jobSSH, runSSH):
			c.moveTo(home, "", access)
		case c.is(jobCommand, jobSrun):
			c.moveTo(home, "/job", "writable")
		}
	}},
	{"The guest is the host.", func(c comparison) {
		if c.likeApptainer() {
			c.want["/etc/hostname"], c.want["/etc/mtab"] = "host", "has /proc"
			c.want["mounts"] = strings.TrimSuffix(c.want["mounts"], " /sys/fs/cgroup") + " /sys/fs/cgroup"
			for _, name := range []string{"APPTAINER_BIND", "SINGULARITY_BIND", "USER_PATH"} {
				delete(c.want, "env."+name)
			}
		}
		if c.asUser() {
			c.change("user.name", "none", "nobody")
		}
	}},
	{"`fermata run` keeps all variables of an OCI image.", func(c comparison) {
		if !c.asUser() || c.isSIF() {
			return
		}
		lost := slices.ContainsFunc(c.config.Env, unfitForScript.MatchString)
		for _, v := range c.config.Env {
			if name, _, _ := strings.Cut(v, "="); lost && name != "PATH" || name == "IFS" || name == "OPTIND" {
				c.want["env."+name] = c.all[dockerCommand]["env."+name]
			}
		}
	}},
}

// expected returns the answer that Fermata must give, and the titles of the differences that have changed it.
func expected(i image, w way, all record, got answer) (want answer, used []string) {
	c := comparison{image: i, way: w, all: all, got: got, want: maps.Clone(all[w.question(i)])}
	if len(c.want) == 0 { // the real run-time refuses the image, so it is enough that the probe has run
		return got, nil
	}
	for _, d := range differences {
		before := maps.Clone(c.want)
		if d.apply(c); !maps.Equal(before, c.want) {
			used = append(used, d.title)
		}
	}
	return c.want, used
}
