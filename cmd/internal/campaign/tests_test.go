package campaign

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"fermata/protocol/fault"
)

// reporter is a suite of two tests. Its argument is what the second one reports, once, after a reset.
const reporter = `
if grep -q reset $FERMATA_CLUSTER.seen && mkdir "$TMPDIR/once"; then result=$1; fi
echo "<testsuite><testcase name='a'/><testcase name='b'>$result</testcase></testsuite>" >"$FERMATA_JUNIT"
`

func (r *rig) write(name, text string) string {
	r.t.Helper()
	must(r.t, os.WriteFile(filepath.Join(r.dir, name), []byte(text), 0o600))
	return filepath.Join(r.dir, name)
}

func TestTests_AreLoadAndCheck(t *testing.T) {
	const wrong, down = `<failure message=\"assert 1 == 2\"/>`, `<failure message=\"ConnectionError\"/>`
	const odd = `<failure message=\"KeyError\"/>`
	r := newRig(t)
	r.write("suite.sh", reporter)
	for _, c := range []struct {
		steps, reports string
		status         int
		says           string
	}{
		{"load: [{TESTS}]", wrong, exitFailed, `check "b": assert 1 == 2`},
		{"load: [{TESTS}]", down, 0, "The first reason was: b: ConnectionError"},
		{"load: [{TESTS, check: true}]", down, exitFailed, `check "b": ConnectionError`},
		{"load: [{TESTS, check: false}]", wrong, 0, "b: assert"},
		{"load: [{TESTS}]", odd, exitInconclusive, `test "b": KeyError; that may be a bug`},
		{"load: [{TESTS, check: assertions}]", odd, 0, "b: KeyError"},
		{"", down, exitFailed, `check "b": ConnectionError`},
		{"", "<skipped/>", exitInconclusive, "only 1 of 2 tests ran"},
	} {
		steps := strings.ReplaceAll(c.steps+"\nchecks: [{TESTS}]", "TESTS", `tests: "sh suite.sh '`+c.reports+`'"`)
		file := r.file(boots + "confirm: 0\nplans: [{faults: [{kind: reset, guests: a}]}]\n" + steps)
		if got := r.want(c.status, "run", file, "--out", t.TempDir()).stdout; !strings.Contains(got, c.says) {
			t.Errorf("%s: %s, want %q", steps, got, c.says)
		}
	}
	// These tests are over long before the fault, unless they are repeated.
	r.run(0, r.file(boots+"plans: [{faults: [{kind: pause, guests: a, at: 500ms, for: 1s}]}]\nload: [{tests: 'true'}]"))
}

func TestTests_MustPassWithoutFaultsFirst(t *testing.T) {
	r := newRig(t)
	file := r.file(boots + "plans: [{faults: [{kind: reset, guests: a}]}]\nload: [{tests: . ./suite.sh}]")
	for script, status := range map[string]int{
		`echo '<testsuite/>' >"$FERMATA_JUNIT"`:          exitInconclusive,
		"no-such-program":                                exitInconclusive,
		"mkdir leftover || ! echo AssertionError: stale": exitFailed,
	} {
		r.write("suite.sh", script)
		if c := r.run(status, file); c.Trials() != 1 || c.Control == nil {
			t.Errorf("%s: %+v", script, c)
		}
	}
	r.write("suite.sh", "true")
	wantVerdicts(t, r.run(0, file), "pass 1 of 1", "pass 1 of 1")
	r.write("test_new.py", "")
	r.want(fault.Mismatch.ExitCode(), "run", file, "--out", r.out)
}

func TestCheck_OfAComposeFile(t *testing.T) {
	r := newRig(t)
	project := r.write("compose.yaml",
		"\uFEFFservices:\r\n  my_db: {image: db, ports: ['5432']}\r\n  web: {image: web, scale: 2}\r\n")
	got := execute(t.Context(), "check", project, "--", "pytest", "-k", "a or b")
	for _, want := range []string{
		`tests="pytest -k 'a or b'"`, "partition", "delay", "pause", "kill-process", "power-cut", "guests=my-db to=host",
	} {
		if got.status != 0 || !strings.Contains(got.stdout, want) {
			t.Fatalf("%+v lacks %q", got, want)
		}
	}
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer func() { must(t, taken.Close()) }()
	busy := r.write("busy.yaml", "services: {db: {image: 'oci:none', ports: ['"+taken.Addr().String()+":1']}}")
	got = execute(t.Context(), "run", busy, "--out", r.out, "--coordinator", r.address, "--plaintext", "--", "true")
	if !strings.Contains(got.stderr, "is in use") || len(r.clusters()) > 0 {
		t.Errorf("%+v, clusters %v", got, r.clusters())
	}
	const named = "spec: compose.yaml\nchecks: [{in: my_db, run: audit}]\nplans: [{faults: [{for: 1s, "
	for fault, want := range map[string]string{
		"kind: partition, guests: web, to: host": "partition for=1s guests=web-1,web-2 to=host",
		"kind: pause, guests: host":              `there is no guest or probe "host"`,
	} {
		if got := execute(t.Context(), "check", r.file(named+fault+"}]}]")); !strings.Contains(got.stdout+got.stderr, want) {
			t.Errorf("%+v lacks %q", got, want)
		}
	}
}
