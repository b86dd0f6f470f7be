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
		fmt.Print(Of(pid))
		return
	}
	m.Run()
}

func TestRead(t *testing.T) {
	for want, scripts := range map[Kind][]string{
		Fixed: {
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
			if got := Read(strings.NewReader(script)); got != want {
				t.Errorf("got %d, want %d for: %s", got, want, script)
			}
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
		"./fermata run":                                Fixed,
		"(./fermata run; :) | cat":                     Fixed,
		"timeout 1h ./fermata run":                     Fixed,
		"true && ./fermata run":                        Distinct,
		": ./fermata run; sh -c './fermata run; true'": Open,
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
