package jobscript

import (
	"cmp"
	"context"
	"maps"
	"path"
	"slices"
	"strings"

	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/shell"
	"fermata/cmd/internal/surroundings"
	"fermata/cmd/internal/tasks"
	"fermata/protocol/text"
)

// submitDirs are the variables with which batch systems name the directory of a job.
var submitDirs = []string{"SLURM_SUBMIT_DIR", "PBS_O_WORKDIR", "LS_SUBCWD", "SGE_O_WORKDIR"}

// layout follows the batch variables that the command is to get.
func (r *run) layout() tasks.Layout {
	var guests []tasks.Guest
	for _, g := range r.Guests {
		guests = append(guests, tasks.Guest{Name: g.Name, VCPUs: g.VCPUs, MemoryBytes: g.MemoryBytes})
	}
	return tasks.Lay(func(name string) string { return cmp.Or(r.Batch[name], r.Surroundings.Inherited[name]) }, guests)
}

// surroundings returns those of the command, in which the batch variables describe the guests.
func (r *run) surroundings(f facts) surroundings.Surroundings {
	s := r.Surroundings
	s.Overriding = surroundings.Parse(r.layout().Env())
	maps.DeleteFunc(s.Overriding, func(name, _ string) bool { // as with --cleanenv
		return r.Batch[name] != "" && s.Inherited[name] == ""
	})
	for _, name := range submitDirs {
		if s.Inherited[name] != "" && !f.hasAlias {
			s.Overriding[name] = f.workDir
		}
	}
	maps.Copy(s.Overriding, surroundings.Parse(r.Env))
	return s
}

// prepare gives a guest the user of the command, and the means to pass its surroundings on to another.
func (r *run) prepare(ctx context.Context, in Shell, root shell.Runner, f facts) error {
	if !f.can(plan.PrepareArgument) {
		if len(r.Guests) == 1 && r.Batch["SLURM_JOB_ID"] == "" {
			return nil
		}
		var hosts []string
		for _, g := range r.Guests {
			hosts = append(hosts, g.Name)
		}
		_, err := ask(ctx, in, "provide ssh", "", provideScript, standInScript, strings.Join(hosts, " "))
		return err
	}
	encoded, err := r.surroundings(f).Encode()
	if err != nil {
		return err
	}
	preparing := shell.Script{What: "prepare for the user", Body: "exec " + plan.Init + " " + plan.PrepareArgument}
	preparing.Stdin = string(encoded)
	_, err = preparing.Ask(ctx, root)
	return err
}

// provideScript installs the script $1 as ssh and srun, for the guests $2.
const provideScript = `mkdir -p "$state/bin" && cd "$state/bin" || exit
printf '#!/bin/sh\nguests=" %s "\n%s\n' "$2" "$1" >ssh && chmod 755 ssh && ln -sf ssh srun`

// standInScript does for a whole system what the init does for a container. As ssh, it carries the variables, the umask
// and the limit of the stack to another guest, as srun would do for mpirun. As srun, it makes the job fail, unless the
// image has one.
const standInScript = `name=${0##*/} own=${0%/*} real=
IFS=:; for dir in $PATH; do
	[ -n "$real" ] || [ "$dir" -ef "$own" ] || [ ! -x "$dir/$name" ] || real=$dir/$name
done; unset IFS
if [ -z "$real" ]; then
	[ "$name" = ssh ] || ln -sfn "$name" "$own/../lacked"
	echo "$name: not found in this guest" >&2; exit 127
fi
[ "$name" = ssh ] || exec "$real" "$@"
while getopts :B:b:c:D:E:e:F:I:i:J:L:l:m:O:o:P:p:Q:R:S:W:w: option; do :; done
eval "host=\${$OPTIND-} next=\${$((OPTIND + 1))--}"
case $next in -*) exec "$real" "$@"; esac
case $guests in *" $host "*) ;; *) exec "$real" "$@"; esac
carried=$(unset HOME HOSTNAME LOGNAME OLDPWD PWD SHLVL SLURMD_NODENAME SLURM_NODEID SSH_CLIENT SSH_CONNECTION USER \
	XDG_RUNTIME_DIR XDG_SESSION_ID _; export -p)
n=0; for word; do
	shift; set -- "$@" "$word"
	[ $((n += 1)) != $OPTIND ] || set -- "$@" "$carried
umask $(umask); ulimit -s $(ulimit -s) 2>/dev/null;"
done
exec "$real" "$@"`

// launchScript becomes the command by way of a container's init, which reads the surroundings.
const launchScript = `exec ` + plan.Init + ` ` + plan.LaunchArgument + ` "$HOME/` + stateInHome + `/surroundings" "$@"`

// execScript becomes the command in any other guest. $1 is put before its PATH, if it exists.
const execScript = `[ ! -d "$1" ] || PATH=$1:$PATH; shift
[ ! -e ` + plan.Init + ` ] || exec ` + plan.Init + ` ` + plan.ExecArgument + ` "$@"; exec "$@"`

// start starts the command in the first guest, unless another login has been quicker.
func (r *run) start(ctx context.Context, first Shell, f facts) error {
	s, layout := r.surroundings(f), r.layout()
	if crowded := layout.Crowding(); crowded != "" {
		r.Notice("%s", crowded)
	}
	var joins string
	if r.OneStream {
		joins = "exec 2>&1\n"
	}
	ofJob := surroundings.Variables{"OMPI_ALLOW_RUN_AS_ROOT": "1", "OMPI_ALLOW_RUN_AS_ROOT_CONFIRM": "1"}
	for _, name := range layout.HostFileVariables() {
		ofJob[name] = path.Join(f.home, stateInHome, "hosts")
	}
	// These are the arguments of env, which would take a command with = in its name for a variable.
	words := slices.Concat(s.Inherited.List(), ofJob.List(), s.Overriding.List(),
		[]string{"sh", "-c", joins + execScript, "sh", f.home + "/" + stateInHome + "/bin"})
	if f.can(plan.LaunchArgument) {
		maps.Copy(ofJob, s.Overriding)
		s.Overriding = ofJob
		encoded, err := s.Encode()
		if err == nil {
			_, err = ask(ctx, first, "store the environment", string(encoded), `umask 77; cat >"$state/surroundings"`)
		}
		if err != nil {
			return err
		}
		words = []string{"sh", "-c", joins + launchScript, "sh"}
	}
	command, _ := r.inGuest()
	args := slices.Concat([]string{r.started.dir, r.started.String(), superviseScript}, words, command)
	if _, err := ask(ctx, first, "start the script", layout.HostFile(), startScript, args...); err != nil {
		return err
	}
	r.Notice("%s runs in guest %s", text.Shown(r.Command[0]), r.Guests[0].Name)
	return nil
}

// killScript ends all processes of the command. It knows them by a variable that ssh carries to the other guests.
const killScript = `while found=$(grep -l 'FERMATA_NTASK[S]=' /proc/[0-9]*/environ 2>/dev/null); [ -n "$found" ]; do
	[ $((turn += 1)) -le 300 ] || { echo "its processes do not end" >&2; exit 1; }
	for file in $found; do file=${file#/proc/}; kill -KILL "${file%/*}" 2>/dev/null; done
	sleep 0.1
done`

// kill ends the command of a job that will not be continued. The script goes first, so that it begins no further step.
func (r *run) kill(ctx context.Context, first Shell) error {
	killing := func(ctx context.Context, in Shell, _ Guest) error {
		_, err := ask(ctx, in, "end the script", "", killScript)
		return err
	}
	if err := killing(ctx, first, r.Guests[0]); err != nil {
		return err
	}
	r.inOthersIfPossible(ctx, "processes of the script", killing)
	return nil
}
