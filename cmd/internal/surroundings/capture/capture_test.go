package capture_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"fermata/cmd/internal/surroundings"
	"fermata/cmd/internal/surroundings/capture"
	"fermata/protocol/fault"
)

type variables = surroundings.Variables

func only(t *testing.T, v variables) {
	for name := range surroundings.Parse(os.Environ()) {
		t.Setenv(name, "")
		_ = os.Unsetenv(name) // it cannot fail
	}
	for name, value := range v {
		t.Setenv(name, value)
	}
}

func file(t *testing.T, content string) string {
	path := filepath.Join(t.TempDir(), "variables")
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// Apart from the variables of the node, these are the results of Apptainer 1.4.5.
func TestApptainer_ChoosesVariables(t *testing.T) {
	files := []string{
		file(t, "# comment\nF1='a b'\nexport F2=$OWN-$F1\nF3='$IMAGE'\nTERM=t\nHOME=/no\nBOTH=file\nLIST=(a b)\nA=file"),
		file(t, "F1=second"),
	}
	typed := variables{"B": "1", "BOTH": "flag", "D": "1,2", "E": "", "HOME": "/x"}
	only(t, variables{
		"OWN": "h", "TERM": "t", "LANG": "de", "BASH_FUNC_m%%": "() { x\n}", "PATH": "/p", "LD_LIBRARY_PATH": "/l",
		"HOME": "/h", "APPTAINER_BIND": "/b", "APPTAINERENV_A": "a", "APPTAINERENV_S": "new", "SINGULARITYENV_S": "old",
		"SINGULARITYENV_APPEND_PATH": "/end", "FERMATA_JOB": "7", "SLURM_CONF": "/c", "PMIX_RANK": "0",
		"XDG_RUNTIME_DIR": "/run",
	})
	for _, c := range []struct {
		capture.Options
		inherited, evaluated variables
	}{
		{
			capture.Options{}, variables{"OWN": "h", "TERM": "t", "LANG": "de", "BASH_FUNC_m%%": "() { x\n}"},
			variables{"A": "a", "S": "new", "APPEND_PATH": "/end"},
		},
		{
			capture.Options{CleanEnv: true, EnvFiles: files, Env: typed},
			variables{"TERM": "t", "LANG": "C"},
			variables{
				"A": "file", "S": "new", "APPEND_PATH": "/end", "F1": "second", "F2": "h-a b", "F3": "$IMAGE", "TERM": "t",
				"BOTH": "flag", "B": "1", "D": "1,2", "E": "",
			},
		},
	} {
		got, err := capture.Apptainer(t.Context(), c.Options)
		if d := cmp.Diff(c.inherited, got.Inherited) + cmp.Diff(c.evaluated, got.Evaluated); err != nil || d != "" {
			t.Errorf("%+v: %v\n%s", c.Options, err, d)
		}
	}
}

func TestApptainer_RefusesWhatWouldBeLost(t *testing.T) {
	for _, o := range []capture.Options{
		{Env: variables{"a-b": "1"}}, {EnvFiles: []string{t.TempDir() + "/none"}},
		{EnvFiles: []string{file(t, "A=$(hostname); B=1")}}, {EnvFiles: []string{file(t, "A=a b")}},
		{EnvFiles: []string{file(t, "A='")}},
	} {
		if _, err := capture.Apptainer(t.Context(), o); fault.ClassOf(err) != fault.Invalid {
			t.Errorf("%+v: %v", o, err)
		}
	}
}

func TestApptainer_NamesTheUser(t *testing.T) {
	want, err := exec.CommandContext(t.Context(), "sh", "-c", `id -un; id -gn; eval echo "~$(id -un)"`).Output()
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("HOME", "/elsewhere")
	s, err := capture.Apptainer(t.Context(), capture.Options{Dir: "bin"})
	if err != nil {
		t.Fatal(err)
	}
	if got := s.User.Name + "\n" + s.User.Group.Name + "\n" + s.User.Home + "\n"; string(got) != string(want) ||
		s.Dir != "/bin" {
		t.Errorf("got %q in %s, want %q", got, s.Dir, want)
	}
}

func TestBatch(t *testing.T) {
	got := capture.Batch(strings.Fields("SLURM_ARRAY_TASK_ID=7 OMP_NUM_THREADS=2 SLURM_CONF=/c TOKEN=secret HOME=/h"))
	want := surroundings.Surroundings{Inherited: variables{"SLURM_ARRAY_TASK_ID": "7", "OMP_NUM_THREADS": "2"}}
	if d := cmp.Diff(want, got); d != "" {
		t.Error(d)
	}
}
