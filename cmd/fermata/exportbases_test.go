package main

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"fermata/cmd/internal/view"
	"fermata/imageio/manifest"
	"fermata/imageio/repository"
	"fermata/protocol/fault"
)

// basedCheckpoints is a working directory with the file "root" and two repositories, "from" and the empty "to". The
// guest of demo@4 uses the file. That of demo@5 does too, but its manifest does not list it.
type basedCheckpoints struct {
	*testing.T
	content []byte
	path    string // of the file
	name    string // that an import gives it
}

func newBasedCheckpoints(t *testing.T) basedCheckpoints {
	dir := t.TempDir()
	t.Chdir(dir)
	b := basedCheckpoints{T: t, path: filepath.Join(dir, "root")}
	b.content = slices.Concat(bytes.Repeat([]byte("base"), 1000), make([]byte, 4<<20))
	b.name = fmt.Sprintf("%x", sha256.Sum256(b.content))
	b.check(os.WriteFile(b.path, b.content, 0o400))
	b.check(os.Rename(testRepository(t), "from"))
	r, err := repository.Open(t.Context(), repository.Config{Dir: filepath.Join(dir, "from")})
	b.check(err)
	m, err := r.Manifest(t.Context(), "demo", 3)
	b.check(err)
	m.Epoch, m.Spec = 5, fmt.Appendf(nil,
		"{name: demo, guests: [{name: a, memory: 16MiB, disks: [{name: d, format: raw, path: %s}]}]}", b.path)
	b.check(r.Commit(t.Context(), m))
	m.Epoch = 4
	m.Guests[0].Files = []manifest.File{{Disk: "d", Path: b.path, SizeBytes: uint64(len(b.content)), SHA256: b.name}}
	b.check(r.Commit(t.Context(), m))
	succeeds(t, nil, "repo", "create", "to")
	return b
}

func (b basedCheckpoints) check(err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

func exportLine(id, file string, flags ...string) []string {
	return append([]string{"checkpoints", "export", id, "--repository", "from", "-f", file}, flags...)
}

func importLine(file string, flags ...string) []string {
	return append([]string{"checkpoints", "import", "--repository", "to", "-f", file}, flags...)
}

// says runs a command that must end with a class, and print a word to standard error.
func (b basedCheckpoints) says(class fault.Class, word string, args []string) {
	b.Helper()
	if r := fermata(b.T, nil, args...); r.status != class.ExitCode() || !strings.Contains(r.stderr, word) {
		b.Errorf("%s: status %d, %q, want class %s and %q", args, r.status, r.stderr, class, word)
	}
}

func (b basedCheckpoints) wantNone(patterns ...string) {
	b.Helper()
	for _, pattern := range patterns {
		if found, err := filepath.Glob(pattern); err != nil || len(found) > 0 {
			b.Errorf("found %v, %v", found, err)
		}
	}
}

func TestExport_WithBases(t *testing.T) {
	b := newBasedCheckpoints(t)
	b.says(fault.None, b.path+" (4.0 MiB); --with-bases", exportLine("demo@4", "bare"))
	b.says(fault.Invalid, "--with-bases", importLine("bare", "--bases", "bases"))
	b.says(fault.Invalid, "does not identify", exportLine("demo@5", "export", "--with-bases"))

	b.check(os.Rename(b.path, "moved"))
	b.says(fault.Mismatch, "--base", exportLine("demo@4", "export", "--with-bases"))
	b.check(os.WriteFile(b.path, bytes.ToUpper(b.content), 0o600))
	b.says(fault.Mismatch, "has changed", exportLine("demo@4", "export", "--with-bases"))
	b.wantNone("export*")
	if r := fermata(t, nil, exportLine("demo@4", "-", "--with-bases")...); r.status == 0 || r.stdout != "" {
		t.Errorf("status %d after %d bytes in a pipe, want a failure before the first", r.status, len(r.stdout))
	}
	stream := succeeds(t, nil, exportLine("demo@4", "-", "--with-bases", "--base", "moved")...)
	b.check(os.WriteFile("export", []byte(stream), 0o600))

	b.says(fault.Invalid, "--bases", importLine("export"))
	b.wantNone("to/clusters/*/*", "to/claims/*/*")
	if doc := document[view.RepoCopies](t, importLine("export", "--skip-bases")...); doc.Bases != nil {
		t.Errorf("%+v, want no files", doc.Bases)
	}
	// The files arrive even if the repository has the checkpoint.
	table := succeeds(t, nil, importLine("export", "--bases", "bases")...)
	if !strings.Contains(table, filepath.Join(filepath.Dir(b.path), "bases", b.name)) ||
		!strings.Contains(table, "allowed_paths") {
		t.Errorf("the output does not say where the file is, and what the nodes need:\n%s", table)
	}
}

func TestImport_Bases(t *testing.T) {
	b := newBasedCheckpoints(t)
	stream := succeeds(t, nil, exportLine("demo@4", "-", "--with-bases")...)
	cut := stream[:strings.Index(stream, "FMEXPEOF")]
	b.check(errors.Join(os.WriteFile("export", []byte(stream), 0o600), os.WriteFile("cut", []byte(cut), 0o600)))
	dir := filepath.Join(filepath.Dir(b.path), "new", "bases")
	path, line := filepath.Join(dir, b.name), importLine("export", "--bases", "new/bases")

	b.says(fault.Corrupt, "truncated", importLine("cut", "--bases", dir))
	b.wantNone(dir + "/*")
	other := bytes.ToUpper(b.content)
	b.check(os.WriteFile(path, other, 0o600))
	b.says(fault.Exists, "other content", line)
	if got, err := os.ReadFile(path); err != nil || !bytes.Equal(got, other) {
		t.Errorf("the other file has not survived: %v", err)
	}
	b.wantNone("to/clusters/*/*")
	b.check(os.Rename(path, path+".part")) // as if an import had been killed

	for _, present := range []bool{false, true} {
		want := view.ImportedBase{
			Path: path, OriginalPath: b.path, SizeBytes: int64(len(b.content)), SHA256: b.name, Present: present,
		}
		doc := document[view.RepoCopies](t, line...)
		if doc.Bases == nil || doc.Bases.Directory != dir || !slices.Equal(doc.Bases.Files, []view.ImportedBase{want}) {
			t.Fatalf("%+v, want %+v", doc.Bases, want)
		}
		if got, err := os.ReadFile(path); err != nil || !bytes.Equal(got, b.content) {
			t.Fatalf("the file has other content: %v", err)
		}
	}
	b.wantNone(dir + "/*.part")
	var file, parent syscall.Stat_t
	b.check(errors.Join(syscall.Stat(path, &file), syscall.Stat(dir, &parent)))
	if file.Mode&0o777 != 0o400 || parent.Mode&0o777 != 0o700 || file.Blocks*512 > 1<<20 {
		t.Errorf("modes %o and %o, %d blocks, want a private and sparse file", parent.Mode, file.Mode, file.Blocks)
	}
}
