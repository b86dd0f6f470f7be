package house

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"fermata/protocol/mustrun"
)

// TestGenerated_IsFresh generates the code of protocol/api again and compares it with the tree.
func TestGenerated_IsFresh(t *testing.T) {
	mustrun.Need(t, mustrun.Tools)
	tools, out := t.TempDir(), t.TempDir()
	run(t, "go", "build", "-o", tools+string(filepath.Separator),
		"google.golang.org/protobuf/cmd/protoc-gen-go", "google.golang.org/grpc/cmd/protoc-gen-go-grpc")
	run(t, "protoc", "-I", "protocol/api",
		"--plugin="+filepath.Join(tools, "protoc-gen-go"), "--plugin="+filepath.Join(tools, "protoc-gen-go-grpc"),
		"--go_out="+out, "--go_opt=paths=source_relative",
		"--go-grpc_out="+out, "--go-grpc_opt=paths=source_relative", "fermata.proto")
	for _, name := range []string{"fermata.pb.go", "fermata_grpc.pb.go"} {
		want := withoutProtocVersion(t, filepath.Join(out, name))
		if withoutProtocVersion(t, filepath.Join(root(t), "protocol", "api", name)) != want {
			t.Errorf("protocol/api/%s differs from the code that fermata.proto generates\n\twhy: the program would not follow its own protocol definition\n\tinstead: run make gen, and never edit the generated code", name)
		}
	}
}

func run(t *testing.T, name string, args ...string) {
	t.Helper()
	cmd := exec.Command(name, args...)
	cmd.Dir = root(t)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", strings.Join(cmd.Args, " "), err, out)
	}
}

// withoutProtocVersion returns a generated file without the comment that names the version of
// protoc, because go.mod does not pin that version.
func withoutProtocVersion(t *testing.T, path string) string {
	t.Helper()
	data, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var kept []string
	for line := range strings.Lines(string(data)) {
		if strings.HasPrefix(line, "//") && strings.Contains(line, "protoc ") {
			continue
		}
		kept = append(kept, line)
	}
	return strings.Join(kept, "")
}
