package order

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
)

func TestMain(m *testing.M) {
	if pid, err := strconv.Atoi(os.Getenv("SCRIPT_PID")); err == nil {
		fmt.Print(Of(pid).Kind)
		return
	}
	m.Run()
}

func TestRead(t *testing.T) {
	for want, scripts := range map[Kind][]string{
		Fixed: {
			"[ -f mesh ] || fermata run a.sif mesh; for i in 1 2; do fermata run a.sif x || break; done",
			"for i in 1 2; do fermata run a.sif x; done; if [ -f out ]; then $PYTHON plot.py; fi",
			`source env.sh; T=(300 310); for t in "${T[@]}"; do fermata run a.sif x; done`,
			"N=${1:-3}; for i in $(seq $N); do fermata run a.sif x; done",
			"run() { fermata run a.sif x; return $?; }; for i in 1 2; do run; done",
			"module load fermata\nif [ -z $SLURM_RESTART_COUNT ]; then rm -r out; fi\nfermata run a.sif x || exit",
			"fermata run a.sif x; fermata run a.sif x",
			"for i in 1 2 3; do echo $i >in; time /opt/bin/fermata run a.sif x | tee -a log; done",
			"N=3; for i in $(seq 1 $N) {4..6}; do if ! fermata run a.sif x; then exit 1; fi; done",
			"N=3; for ((i = 0; i < N; i++)); do r=$(fermata run a.sif x); done",
			`RUN="fermata run a.sif"; turn() { $RUN x; }; for i in a b; do turn; done`,
			"for f in *.dat; do gzip $f; $HOME/bin/plot; done; fermata run a.sif x",
		},
		Distinct: {
			"[ -f a ] || fermata run a.sif x; fermata run a.sif y",
			"for f in *.in; do fermata run a.sif x $f; done",
			"for f in *.in; do fermata run a.sif x <$f; done",
			"for d in case*; do (cd $d && fermata run a.sif x); done",
			"while read -r c; do fermata run --env C=$c a.sif x; done <cases",
			"i=$(cat turn); while ((i++ < 9)); do FERMATA_STEP=$i fermata run a.sif x; done",
		},
		Open: {
			"START=1; . state.sh; for i in $(seq $START 9); do fermata run a.sif x; done",
			"source lib.sh; fermata run a.sif mesh; for i in 1 2; do [ -f r.$i ] || run_case $i; done",
			"module load fermata openmpi; source steps.sh",
			"for i in 1 2; do ([ -f r.$i ] && exit; fermata run a.sif x); done",
			"for i in 1 2; do ./once.sh r.$i fermata run a.sif x; done",
			"for i in 1 2; do img=$HOME/a.sif; [ -f r.$i ] || fermata run $img x; done",
			"for t in 1 2; do for i in 1 2; do fermata run a.sif x; [ -f $t.ok ] && break; done; done",
			"for i in 1 2; do fermata run a.sif x; done; scontrol requeue $SLURM_JOB_ID",
			"T=(todo/*); for t in ${T[@]}; do fermata run a.sif x; done",
			"for i in 1 2; do [ -f out.$i ] && continue; echo $i >$SCRATCH/in; fermata run a.sif x; done",
			"for i in 1 2; do if [ ! -f out.$i ]; then fermata run $IMAGE x >out.$i; fi; done",
			"for i in 1 2; do case $i in $DONE) ;; *) fermata run a.sif x;; esac; done",
			"i=$(cat turn); while [ $i -lt 9 ]; do fermata run a.sif x; i=$((i+1)); echo $i >turn; done",
			"first=$(cat turn); for i in $(seq $first 9); do fermata run a.sif x; done",
			"n=9; n=$(cat left); for ((i = 0; i < n; i++)); do fermata run a.sif x; done",
			"for ((i = $(<turn); i < 9; i++)); do fermata run a.sif x; done",
			"for i in $(<todo); do fermata run a.sif x; done",
			"for f in todo/*; do mv $f in; fermata run a.sif x; done",
			"for f in todo/*; do for i in 1 2; do fermata run a.sif x $i; done; done",
			"[ -f a ] || fermata run a.sif x; cp b in; fermata run a.sif x",
			"turn() { [ -f $1 ] && return; fermata run a.sif x; }; turn a; turn b",
			"turn() { fermata run a.sif x; turn; }; turn",
			`RUN=(fermata run a.sif); fermata run a.sif y; for f in *; do "${RUN[@]}" x; done`,
			"fermata run a.sif y; for f in *; do $RUNNER x; done",
			"source steps.sh; run_all",
			"foreach i (1 2)\nfermata run a.sif x\nend",
		},
	} {
		for _, script := range scripts {
			if got := Read(strings.NewReader(script), strings.Fields("run --env C=1 a.sif x")).Kind; got != want {
				t.Errorf("got %d, want %d for: %s", got, want, script)
			}
		}
	}
}

func TestRead_FindsARequeueButNotInATrap(t *testing.T) {
	const calls = "again() { scontrol requeue $SLURM_JOB_ID; }; fermata run a; fermata run b; "
	for rest, want := range map[string]int{"[ -f done ] || again": 2, "trap again USR1": 0} {
		if got := Read(strings.NewReader(calls+rest), []string{"run", "a"}); got != (Script{Fixed, want}) {
			t.Errorf("%s: %+v", rest, got)
		}
	}
}

func TestOf_TrustsOnlyTheScriptThatMakesTheCall(t *testing.T) {
	dir := t.TempDir()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(self, filepath.Join(dir, "fermata")); err != nil {
		t.Fatal(err)
	}
	for line, want := range map[string]Kind{
		"./fermata run":            Fixed,
		"(./fermata run; :) | cat": Fixed,
		"timeout 1h ./fermata run": Fixed,
		"true && ./fermata run":    Distinct,
		"time ./fermata run >/dev/null; sh -c './fermata run; true'": Open,
	} {
		name := filepath.Join(dir, "script")
		if err := os.WriteFile(name, []byte("export SCRIPT_PID=$$\n"+line+"\nexit"), 0o600); err != nil {
			t.Fatal(err)
		}
		shell := exec.CommandContext(t.Context(), "bash", "-e", name)
		shell.Dir = dir
		if out, err := shell.Output(); err != nil || string(out) != fmt.Sprint(want) {
			t.Errorf("%s: got %s, %v, want %d", line, out, err, want)
		}
	}
}
