// Package bundle builds the relocatable bundle that docs/bundle.md describes, for "make bundle" and for tests.
//
// It downloads Debian's packages to build/bundle/cache, and takes its files from those. So it needs no root, and no
// change to an installed file gets into a bundle. The layout below bundled.Dir is explained in
// configs/bundle/launcher.c.
package bundle

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"fermata/experiments/deb"
	"fermata/experiments/internal/gobuild"
	"fermata/internal/bundled"
)

// programs are ours, by their places in a bundle.
var programs = map[string]string{
	"bin/fermata":               "fermata/cmd/fermata",
	"lib/fermata/fermata-init":  "fermata/cmd/fermata-init",
	"lib/fermata/fermata-guest": "fermata/cmd/fermata-guest",
}

// Options say what goes into a bundle.
type Options struct {
	// Programs is a directory with our programs. If it is empty, they are built from the source tree.
	Programs string
	// Update asks apt for the current packages. Otherwise those of the last build serve, which is faster.
	Update bool
}

// Tree writes an unpacked bundle with the current programs to dir, which must not exist. All users can read it. The
// program is dir/bin/fermata. The working directory must be in the source tree.
func Tree(ctx context.Context, dir string) error {
	_, err := Options{}.write(ctx, dir)
	return err
}

// builder writes one bundle.
type builder struct {
	source, top string // absolute paths of the source tree and of the bundle
	packages    *packages
	version     string
}

func (o Options) write(ctx context.Context, dir string) (version string, err error) {
	source, err := deb.Output(ctx, "", "go", "list", "-m", "-f", "{{.Dir}}")
	if err != nil {
		return "", err
	}
	b := &builder{source: strings.TrimSpace(source)}
	if b.top, err = filepath.Abs(dir); err != nil {
		return "", err
	}
	if b.packages, err = openPackages(ctx, filepath.Join(b.source, "build", "bundle", "cache"), o.Update); err != nil {
		return "", fmt.Errorf("get Debian's packages: %w", err)
	}
	defer b.packages.close()
	if err := os.Mkdir(b.top, 0o755); err != nil {
		return "", err
	}
	ours := func(ctx context.Context) error { return b.addPrograms(ctx, o.Programs) }
	for _, add := range []func(context.Context) error{
		ours, b.addDocuments, b.addKernel, b.addHostPrograms, b.addData, b.addDebianLicences, b.addGoLicences,
	} {
		if err := add(ctx); err != nil {
			return "", errors.Join(err, os.RemoveAll(b.top))
		}
	}
	_, err = deb.Output(ctx, "", "chmod", "-R", "u=rwX,go=rX,a-s", b.top)
	return b.version, err
}

func (b *builder) addPrograms(ctx context.Context, built string) (err error) {
	for place, program := range programs {
		to := filepath.Join(b.top, place)
		if built != "" {
			err = copyFile(filepath.Join(built, filepath.Base(place)), to)
		} else if err = os.MkdirAll(filepath.Dir(to), 0o755); err == nil {
			err = gobuild.Static(ctx, program, to)
		}
		if err != nil {
			return err
		}
	}
	said, err := deb.Output(ctx, "", filepath.Join(b.top, "bin", "fermata"), "version", "-o", "json")
	if err != nil {
		return err
	}
	var build struct{ Version string }
	if err := json.Unmarshal([]byte(said), &build); err != nil {
		return fmt.Errorf("read the version of fermata: %w", err)
	}
	b.version, _, _ = strings.Cut(build.Version, "+")
	return copyFile(b.config("modulefile"), filepath.Join(b.top, "modulefiles", "fermata", b.version))
}

// docDir is relative to the top of a bundle.
const docDir = "share/doc/fermata"

func (b *builder) addDocuments(ctx context.Context) error {
	to := filepath.Join(b.top, docDir)
	if err := os.MkdirAll(to, 0o755); err != nil {
		return err
	}
	_, err := deb.Output(ctx, b.source, "cp", "-R", "README.md", "CHANGELOG.md", "LICENSE", "docs", "configs", to)
	if err == nil {
		_, err = deb.Output(ctx, b.top, filepath.Join(b.top, "bin", "fermata"), "manual", "share/man/man1")
	}
	return err
}

// config names a file by its path from this package, so that internal/suite sees which tests depend on it.
func (b *builder) config(name string) string {
	return filepath.Join(b.source, "experiments/internal/bundle", "../../../configs/bundle", name)
}

// part returns the absolute path of a part.
func (b *builder) part(p bundled.Part, below ...string) string {
	return filepath.Join(b.top, bundled.Dir, string(p), filepath.Join(below...))
}

// copyFile follows links, and makes the directories above to.
func copyFile(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer func() { _ = in.Close() }() // only read
	info, err := in.Stat()
	if err == nil {
		err = os.MkdirAll(filepath.Dir(to), 0o755)
	}
	if err != nil {
		return err
	}
	out, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, info.Mode()&fs.ModePerm|0o600)
	if err != nil {
		return err
	}
	_, err = out.ReadFrom(in)
	return errors.Join(err, out.Close())
}
