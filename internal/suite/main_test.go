package main

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"fermata/internal/machinetest"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func shell(t *testing.T, script string) {
	t.Helper()
	_, err := output("sh", "-ec", script)
	must(t, err)
}

const commitAll = "git add -A; git -c user.name=a -c user.email=a@example.org -c commit.gpgsign=false commit -qm a"

// enterModule changes to a new repository with some files.
func enterModule(t *testing.T, files map[string]string) {
	t.Helper()
	t.Chdir(t.TempDir())
	t.Setenv("FERMATA_MUST_RUN", "offered")
	t.Setenv(machinetest.SpoiltEnv, "")                                           // the command sets it
	for _, name := range []string{"GIT_DIR", "GIT_INDEX_FILE", "GIT_WORK_TREE"} { // git sets them for its hooks
		t.Setenv(name, "")
		must(t, os.Unsetenv(name))
	}
	files["go.mod"], files[".gitignore"] = "module fermata\ngo 1.26\n", "build\n"
	for name, text := range files {
		must(t, os.MkdirAll(filepath.Dir(name), 0o755))
		must(t, os.WriteFile(name, []byte(text), 0o644))
	}
	shell(t, "git init -q; "+commitAll)
}

// ownTree returns Fermata's packages.
func ownTree(t *testing.T) tree {
	t.Helper()
	t.Chdir("../..")
	own, err := readTree()
	must(t, err)
	return own
}

// wantRun runs the command. Its output and its error must match some patterns.
func wantRun(t *testing.T, args string, succeeds bool, patterns ...string) {
	t.Helper()
	var out strings.Builder
	err := run(strings.Fields(args), &out)
	if err != nil {
		out.WriteString(err.Error())
	}
	if (err == nil) != succeeds {
		t.Errorf("%s: %q, want success: %t", args, &out, succeeds)
	}
	for _, pattern := range patterns {
		if !regexp.MustCompile("(?m)" + pattern).MatchString(out.String()) {
			t.Errorf("%s: %q does not match %q", args, &out, pattern)
		}
	}
}

const header = "package p\nimport \"testing\"\n"

func longTest(name, minutes, body string) string {
	return "// It takes about\n// " + minutes + " minutes.\nfunc TestLong_" + name + "(t *testing.T) {" + body + "}\n"
}

func TestTest_FailsForEachPassAndGoesOn(t *testing.T) {
	passes := header + "func TestA(*testing.T) {}\n" + longTest("A", "1", "t.Fail()")
	for _, dir := range []string{"a", beside[0]} {
		enterModule(t, map[string]string{
			dir + "/p_test.go": header + `func TestA(t *testing.T) { t.Error("the reason") }`,
			"z/p_test.go":      passes,
		})
		wantRun(t, "test", false, "the reason", "^ok  \tfermata/z", `s  fermata/z$`, "^failed: fermata/"+dir+"$")
	}
	shell(t, "touch z/data")
	wantRun(t, "changed HEAD", true, "1 tested")
	shell(t, "echo 'var _ = missing' >>z/p_test.go")
	wantRun(t, "changed HEAD", false, "undefined: missing", "^failed: fermata/z$")
}

func TestSchedule_RunsEachPackageInFullOnce(t *testing.T) {
	own := ownTree(t)
	dirs := own.dirs()
	s := own.scheduleOf(dirs)
	var full []string
	for _, p := range append(s.inTurn, s.beside) {
		if !slices.Contains(p.flags, "-short") {
			full = append(full, p.dirs...)
		}
	}
	if slices.Sort(full); !slices.Equal(full, dirs) {
		t.Errorf("the passes have %v, want %v", full, dirs)
	}
	patterns := slices.Concat(concurrent, serial, twice, sampled, beside, order, guestBuilders)
	for _, group := range later {
		patterns = append(patterns, group.patterns...)
	}
	for _, pattern := range patterns {
		if matched, _ := matching(dirs, []string{pattern}); len(matched) == 0 {
			t.Errorf("%s matches no package", pattern)
		}
	}
}

func TestSample_NamesTestsThatExist(t *testing.T) {
	t.Chdir("../..")
	names, err := output("sh", "-c", `grep -ho '^func Test\w*' `+strings.Join(sampled, "/*_test.go ")+"/*_test.go")
	must(t, err)
	for _, name := range sample {
		if !regexp.MustCompile("(?m)^func Test" + name).MatchString(names) {
			t.Errorf("%s matches no test", name)
		}
	}
}

func TestReport_EndsWithTheTenSlowest(t *testing.T) {
	t.Chdir(t.TempDir())
	var out strings.Builder
	r := newReport(&out)
	for _, n := range strings.Fields("3 1 11 2 4 5 6 7 8 9 10 6") {
		r.read(strings.Lines("ok  \tp" + n + "\t" + n + ".001s\n"))
	}
	must(t, r.summarise(0))
	kept, err := os.ReadFile(summaryFile)
	must(t, err)
	got := strings.Join(regexp.MustCompile(`p\d+`).FindAllString(string(kept), -1), " ")
	if got != "p6 p11 p10 p9 p8 p7 p5 p4 p3 p2" || !strings.HasSuffix(out.String(), string(kept)) {
		t.Errorf("printed %q, and kept %q", &out, kept)
	}
}

func TestReport_ShowsTheSpoiltTriesOfTestsThatPass(t *testing.T) {
	enterModule(t, map[string]string{"p/p_test.go": `package p; import ("os"; "testing")
		func TestA(*testing.T) { os.WriteFile(os.Getenv("` + machinetest.SpoiltEnv + `"), []byte("late\n"), 0) }`})
	wantRun(t, "test", true, "took too long.*\nlate$")
}

func TestRun_FailsIfItCannotListThePackages(t *testing.T) {
	enterModule(t, map[string]string{"p/p.go": "package p\n"})
	shell(t, "mkdir -p "+strings.Repeat(strings.Repeat("d", 200)+"/", 21)) // longer than a path may be
	wantRun(t, "long", false, "instead of packages")
}
