package bundle

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"fermata/experiments/deb"
)

// licenceDir is relative to the top of a bundle.
const licenceDir = "share/licences"

// addDebianLicences covers the packages from which files were taken so far.
func (b *builder) addDebianLicences(ctx context.Context) error {
	dir := filepath.Join(b.top, licenceDir)
	if err := b.takeAll("usr/share/common-licenses/*", filepath.Join(dir, "common-licenses")); err != nil {
		return err
	}
	// The launcher contains parts of this machine's C library. Its licence is that of libc6.
	var linked debian
	fields, err := deb.Output(ctx, "", "dpkg-query", "--showformat", described, "-W", "libc6-dev:amd64")
	if err == nil {
		err = linked.parse(fields)
	}
	if err != nil {
		return err
	}
	b.packages.used[linked.Name] = linked

	list := "package\tversion\tsource\tsource-version\n"
	for _, name := range slices.Sorted(maps.Keys(b.packages.used)) {
		d := b.packages.used[name]
		for _, s := range d.Sources {
			list += strings.Join([]string{d.Name, d.Version, s.Name, s.Version}, "\t") + "\n"
		}
		_, docs, err := b.packages.find("usr/share/doc/" + strings.Replace(name, linked.Name, "libc6", 1))
		if err == nil {
			err = copyFile(filepath.Join(docs, "copyright"), filepath.Join(dir, "debian", name, "copyright"))
		}
		if err != nil {
			return fmt.Errorf("licence of %s: %w", name, err)
		}
	}
	return os.WriteFile(filepath.Join(dir, "debian.tsv"), []byte(list), 0o644)
}

var licenceName = regexp.MustCompile(`(?i)^((un)?licen[cs]e|copying|notice|patents)([-._][^.]*)?(\.md|\.txt)?$`)

// addGoLicences covers Go itself, and the modules that are linked into our programs.
func (b *builder) addGoLicences(ctx context.Context) error {
	const format = `{{with .Module}}{{if not .Main}}{{.Path}}	{{.Version}}	{{.Dir}}	{{$.Dir}}{{"\n"}}{{end}}{{end}}`
	linked, err := deb.Output(ctx, b.source, "env", slices.AppendSeq(
		[]string{"CGO_ENABLED=0", "go", "list", "-deps", "-f", format}, maps.Values(programs))...)
	if err != nil {
		return err
	}
	said, err := deb.Output(ctx, b.source, "go", "env", "GOVERSION", "GOROOT")
	if err != nil {
		return err
	}
	version, root, _ := strings.Cut(strings.TrimSpace(said), "\n")
	linked += strings.Join([]string{"std", version, root, root}, "\t")

	modules := map[string]bool{} // lines of the list
	for line := range strings.Lines(linked) {
		f := strings.Split(strings.TrimSuffix(line, "\n"), "\t")
		if len(f) != 4 {
			return fmt.Errorf("go list has printed %q", line)
		}
		if err := copyLicences(f[2], f[3], filepath.Join(b.top, licenceDir, "go", f[0])); err != nil {
			return fmt.Errorf("licence of %s: %w", f[0], err)
		}
		modules[f[0]+"\t"+f[1]+"\n"] = true
	}
	list := "module\tversion\n" + strings.Join(slices.Sorted(maps.Keys(modules)), "")
	return os.WriteFile(filepath.Join(b.top, licenceDir, "go.tsv"), []byte(list), 0o644)
}

// copyLicences copies those of a package's directory, and of all above it in its module. There must be one.
func copyLicences(module, dir, to string) error {
	err := errors.New("it has none")
	for ; strings.HasPrefix(dir, module); dir = filepath.Dir(dir) {
		entries, readErr := os.ReadDir(dir)
		if readErr != nil {
			return readErr
		}
		for _, e := range entries {
			if file := filepath.Join(dir, e.Name()); !e.IsDir() && licenceName.MatchString(e.Name()) &&
				filepath.Ext(file) != ".go" {
				if err = copyFile(file, filepath.Join(to, file[len(module):])); err != nil {
					return err
				}
			}
		}
	}
	return err
}
