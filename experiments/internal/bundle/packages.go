package bundle

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"fermata/experiments/deb"
	"fermata/internal/atomicfile"
)

// wanted are downloaded with their dependencies. base-files has the texts of the common licences.
var wanted = []string{"qemu-system-x86", "ovmf", "e2fsprogs", "busybox-static", "base-files"}

// debian is one unpacked package.
type debian struct {
	Name, Version string
	Sources       []source // its own, then those of what is linked into it
	Dir           string   // relative to the cache
}

// source is a source package.
type source struct{ Name, Version string }

// packages is the cache of unpacked packages. It is locked until close.
type packages struct {
	Wanted []string
	All    []debian

	dir  string
	lock *os.File
	used map[string]debian // those from which a file was taken, by name
}

func openPackages(ctx context.Context, dir string, update bool) (_ *packages, err error) {
	p := &packages{dir: dir, used: map[string]debian{}}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return nil, err
	}
	if p.lock, err = os.Open(dir); err != nil {
		return nil, err
	}
	if err = unix.Flock(int(p.lock.Fd()), unix.LOCK_EX); err == nil {
		index := filepath.Join(dir, "index.json")
		known, _ := os.ReadFile(index) // without it, all is fetched
		if json.Unmarshal(known, p) != nil || !slices.Equal(p.Wanted, wanted) {
			p.All, update = nil, true
		}
		if update {
			err = p.fetch(ctx, index)
		}
	}
	if err != nil {
		p.close()
		return nil, err
	}
	return p, nil
}

func (p *packages) close() { _ = p.lock.Close() } // only read

// fetch makes the cache hold the current packages.
func (p *packages) fetch(ctx context.Context, index string) error {
	var apt deb.Source
	names, err := apt.WithDependencies(ctx, wanted...)
	if err != nil {
		return err
	}
	kernel, err := deb.CloudKernel(ctx)
	if err != nil {
		return err
	}
	archives, err := apt.Resolve(ctx, append(names, kernel)...)
	if err != nil {
		return err
	}
	debs := filepath.Join(p.dir, "debs")
	if err := apt.Download(ctx, debs, archives); err != nil {
		return err
	}
	before := p.All
	p.Wanted, p.All = wanted, nil
	for _, a := range archives {
		d := debian{Dir: filepath.Join("unpacked", a.SHA256)}
		if i := slices.IndexFunc(before, func(old debian) bool { return old.Dir == d.Dir }); i >= 0 {
			d = before[i]
		} else if err := d.unpack(ctx, filepath.Join(debs, a.File), filepath.Join(p.dir, d.Dir)); err != nil {
			return err
		}
		p.All = append(p.All, d)
	}
	content, err := json.Marshal(p)
	if err != nil {
		return err
	}
	return atomicfile.Write(index, content, atomicfile.Options{Mode: 0o644, Temp: index + ".tmp"})
}

func (d *debian) unpack(ctx context.Context, archive, to string) error {
	if err := errors.Join(os.RemoveAll(to), os.MkdirAll(to, 0o755)); err != nil {
		return err
	}
	if _, err := deb.Output(ctx, "", "dpkg-deb", "-x", archive, to); err != nil {
		return err
	}
	fields, err := deb.Output(ctx, "", "dpkg-deb", "--showformat", described, "-W", archive)
	if err != nil {
		return err
	}
	return d.parse(fields)
}

// described is the format in which dpkg describes a package for parse.
const described = "${Package} ${Version} ${source:Package} ${source:Version} ${Built-Using}"

func (d *debian) parse(fields string) error {
	// Built-Using is like "glibc (= 2.36-9), linux (= 6.1.0-1)"; see Debian's policy, 7.8.
	words := strings.Fields(strings.NewReplacer("(=", " ", ")", " ", ",", " ").Replace(fields))
	if len(words) < 4 || len(words)%2 != 0 {
		return fmt.Errorf("dpkg describes a package as %q", fields)
	}
	d.Name, d.Version = words[0], words[1]
	for pair := range slices.Chunk(words[2:], 2) {
		d.Sources = append(d.Sources, source{pair[0], pair[1]})
	}
	return nil
}

// find returns the package that installs one of the paths, and the file in the cache. It follows a link in the last
// element, also into another package.
func (p *packages) find(paths ...string) (debian, string, error) {
	for _, path := range paths {
		for _, d := range p.All {
			file := filepath.Join(p.dir, d.Dir, path)
			if target, err := os.Readlink(file); err == nil {
				if !filepath.IsAbs(target) {
					target = filepath.Join(filepath.Dir(path), target)
				}
				return p.find(target)
			} else if _, err := os.Lstat(file); !errors.Is(err, fs.ErrNotExist) {
				return d, file, err
			}
		}
	}
	return debian{}, "", fmt.Errorf("no package in %s has %s", p.dir, paths[0])
}

// take copies the first of the paths that a package has.
func (p *packages) take(to string, paths ...string) error {
	d, file, err := p.find(paths...)
	if err != nil {
		return err
	}
	p.used[d.Name] = d
	return copyFile(file, to)
}

// glob returns the paths that the packages install, and that match a pattern. There must be one.
func (p *packages) glob(pattern string) (paths []string, _ error) {
	for _, d := range p.All {
		found, err := fs.Glob(os.DirFS(filepath.Join(p.dir, d.Dir)), pattern)
		if err != nil {
			return nil, err
		}
		paths = append(paths, found...)
	}
	if paths == nil {
		return nil, fmt.Errorf("no package in %s has %s", p.dir, pattern)
	}
	return paths, nil
}
