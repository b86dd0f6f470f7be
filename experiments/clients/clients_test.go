// Package clients tests the Python client in a lab, and the examples of docs/clients.md.
package clients

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"fermata/experiments/internal/containers"
	"fermata/experiments/labrun"
	"fermata/protocol/mustrun"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func read(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	must(t, err)
	return string(text)
}

// blocks returns the page's examples in one language, of which there must be n.
func blocks(t *testing.T, language string, n int) (all []string) {
	t.Helper()
	block := regexp.MustCompile("(?s)```" + language + "\n(.*?)```")
	for _, m := range block.FindAllStringSubmatch(read(t, "../../docs/clients.md"), -1) {
		all = append(all, strings.TrimSpace(m[1]))
	}
	if len(all) != n {
		t.Fatalf("the page has %d examples in %s, and this test knows %d", len(all), language, n)
	}
	return all
}

func TestPage_QuotesTheGoExample(t *testing.T) {
	quoted := strings.ReplaceAll(blocks(t, "go", 1)[0], "\t", "")
	if !strings.Contains(strings.ReplaceAll(read(t, "../../protocol/client/example_test.go"), "\t", ""), quoted) {
		t.Errorf("the example of protocol/client lacks:\n%s", quoted)
	}
}

// user has a directory, and nothing of the test's settings for Python, pip and proxies.
type user struct {
	*testing.T
	dir string
	env []string
}

func (u *user) run(line string) string {
	u.Helper()
	cmd := exec.CommandContext(u.Context(), "sh", "-ec", line)
	cmd.Dir, cmd.Env = u.dir, u.env
	said, err := cmd.CombinedOutput()
	if err != nil {
		u.Fatalf("%s: %v\n%s", line, err, said)
	}
	return string(said)
}

func (u *user) write(name, text string) {
	u.Helper()
	must(u.T, os.WriteFile(filepath.Join(u.dir, name), []byte(text+"\n"), 0o644))
}

// install puts the package into a new virtual environment, without a network. Of the source, only the tests stay.
func (u *user) install(line string) {
	must(u.T, os.CopyFS(filepath.Join(u.dir, "protocol/python"), os.DirFS("../../protocol/python")))
	// pip, setuptools and pytest are the machine's.
	u.run(mustrun.PythonProgram + " -m venv --system-site-packages --without-pip venv")
	u.run("rm -rf protocol/python/build; unshare --net python -m " + line + " --no-build-isolation --no-index")
	u.run("ls venv/lib/*/site-packages/fermata/py.typed; mv protocol/python/tests .; rm -r protocol")
}

// busybox returns an image that stands in for the one on Docker Hub.
func (u *user) busybox() string {
	u.run(`mkdir -p .root/bin .root/etc; cd .root; mkdir -m 1777 tmp; cp "$(command -v busybox)" bin
		for name in $(busybox --list | grep -vx busybox); do ln -s busybox "bin/$name"; done
		printf 'root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n' >etc/passwd`)
	image := filepath.Join(u.dir, "busybox")
	must(u.T, containers.Write(u.Context(), image, v1.Config{Env: []string{"PATH=/bin"}}, filepath.Join(u.dir, ".root")))
	return image
}

// newUser has a lab, the installed package, and the files of the page.
func newUser(t *testing.T) *user {
	mustrun.Need(t, mustrun.QEMU, mustrun.NetNS, mustrun.GuestImage, mustrun.Python)
	u := &user{T: t, dir: t.TempDir()}
	lab, err := labrun.NewScratch(t.Context(), "", "python", 1)
	must(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(lab.Logs())
		}
		must(t, lab.End())
	})
	kernel, err := containers.Provide(t.Context(), lab.Fermata, mustrun.GuestDir(t))
	must(t, err)
	u.env = slices.DeleteFunc(os.Environ(), func(v string) bool { return !strings.HasPrefix(v, "FERMATA_TEST_") })
	u.env = append(u.env, kernel, "FERMATA_LAB="+lab.Dir, "HOME="+u.dir, "TMPDIR="+t.TempDir(),
		"PATH="+u.dir+"/venv/bin:"+filepath.Dir(lab.Fermata)+":"+os.Getenv("PATH"))

	u.install(blocks(t, "sh", 2)[0])
	u.write("cluster.yaml", strings.ReplaceAll(blocks(t, "yaml", 1)[0], "docker://busybox", u.busybox()))
	for _, text := range blocks(t, "python", 3) {
		u.write(strings.Fields(text)[1], text) // its first line names it
	}
	return u
}

// pytest runs the page's command for some files. No test may be skipped, and no cluster left.
func (u *user) pytest(files ...string) {
	said := u.run("python -m " + blocks(u.T, "sh", 2)[1] + " -Werror --tb=short " + strings.Join(files, " "))
	u.Log(said)
	for _, file := range files {
		if !regexp.MustCompile(file + ` \.+ `).MatchString(said) {
			u.Errorf("not all tests of %s have passed", file)
		}
	}
	if left := u.run("fermata cluster list; fermata checkpoints list"); strings.Contains(left, "py-") {
		u.Errorf("pytest has left:\n%s", left)
	}
}

// TestLong_Python follows the page. The client's own tests join its run of pytest, so that guests boot only once. It
// takes about 1 minute.
func TestLong_Python(t *testing.T) {
	u := newUser(t)
	version := strings.TrimSpace(u.run(`python -c 'import importlib.metadata as m; print(m.version("fermata-client"))'`))
	if said := u.run("fermata version"); !strings.Contains(said, version) {
		t.Errorf("pyproject.toml has version %s, but fermata says %s", version, said)
	}
	if said := u.run("python script.py"); !strings.HasSuffix(read(t, u.dir+"/script.py"), "# "+said) {
		t.Errorf("script.py has printed %q, unlike its comment", said)
	}
	u.pytest("test_shop.py", "tests/test_client.py")
}

// TestLong_Pytest runs pytest with Compose files, workers, signals and mistakes. It takes about 2 minutes.
func TestLong_Pytest(t *testing.T) {
	newUser(t).pytest("tests/test_plugin.py")
}
