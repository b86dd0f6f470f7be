package client_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestModule_CanBeRequired builds the example in another module, with the commands of the package's comment.
func TestModule_CanBeRequired(t *testing.T) {
	if testing.Short() {
		t.Skip("compiles a program")
	}
	source, err := filepath.Abs("../..")
	must(t, err)
	doc, err := os.ReadFile("doc.go")
	must(t, err)
	commands := regexp.MustCompile(`(?m)^//\tgo (.*)$`).FindAllStringSubmatch(string(doc), -1)
	if len(commands) == 0 {
		t.Fatal("doc.go has no go command")
	}
	parent := t.TempDir()
	module := filepath.Join(parent, "mine")
	must(t, os.Symlink(source, filepath.Join(parent, "fermata")))
	must(t, os.CopyFS(module, os.DirFS("example")))
	goCommand := func(args ...string) {
		cmd := exec.CommandContext(t.Context(), "go", args...)
		// All modules are in the cache, because this test was built with them.
		cmd.Dir, cmd.Env = module, append(os.Environ(), "GOPROXY=off", "GOSUMDB=off", "GOWORK=off", "CGO_ENABLED=0")
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("go %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
	goCommand("mod", "init", "example.com/mine")
	for _, command := range commands {
		goCommand(strings.Fields(command[1])...)
	}
	said, _ := exec.CommandContext(t.Context(), filepath.Join(module, "mine"), parent, "doc.go").CombinedOutput()
	if want := "no operator certificate: " + filepath.Join(parent, "certs"); !strings.Contains(string(said), want) {
		t.Errorf("without a lab, the program printed %q, want %q", said, want)
	}
}
