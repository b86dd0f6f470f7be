// Package site finds what a site provides for containers: the cache, a kernel, BusyBox, mke2fs and our init.
package site

import (
	"cmp"
	"context"
	"debug/elf"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"fermata/cmd/internal/container/initramfs"
	"fermata/cmd/internal/container/kernel"
	"fermata/cmd/internal/setting"
	"fermata/cmd/internal/share"
	"fermata/internal/bundled"
	"fermata/protocol/fault"
	"fermata/protocol/text"
	"fermata/protocol/typed"
)

// File is the name of the settings in the directory of Fermata's configuration. The variables win over it.
const (
	File      = "containers.yaml"
	EnvCache  = "FERMATA_CONTAINER_CACHE"
	EnvKernel = "FERMATA_CONTAINER_KERNEL"
)

// LabCache is the name of the cache in the directory of a lab.
const LabCache = "containers"

// Settings is the content of File.
type Settings struct {
	Cache   setting.Path `yaml:"cache"`
	Kernel  setting.Path `yaml:"kernel"`
	BusyBox setting.Path `yaml:"busybox"`
	Binds   []string     `yaml:"binds"`
}

// Site is the settings, and where they are from.
type Site struct {
	Settings
	file  string
	ofLab setting.Path // its cache; empty: there is no lab
}

// Read combines the file in a directory, which may be missing, with the environment. lab may be empty.
func Read(configDir, lab string, getenv func(string) string) (Site, error) {
	s := Site{file: filepath.Join(configDir, File)}
	if err := (setting.Reader{Getenv: getenv}).Read(s.file, &s.Settings); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return s, fmt.Errorf("read configuration: %w", err)
	}
	if lab != "" {
		s.ofLab = setting.Path(filepath.Join(lab, LabCache))
		s.Cache = s.ofLab
	}
	s.Cache, s.Kernel = cmp.Or(setting.Path(getenv(EnvCache)), s.Cache), cmp.Or(setting.Path(getenv(EnvKernel)), s.Kernel)
	return s, nil
}

// CacheDir returns the absolute path of the directory that all users share.
func (s Site) CacheDir() (string, error) {
	if s.Cache == "" {
		return "", fault.WithHint(fault.New(fault.Invalid, "no cache for containers is named"),
			fmt.Sprintf("set cache in %s, or %s", s.file, EnvCache))
	}
	return typed.Abs(string(s.Cache))
}

// HasCacheOfLab reports whether the cache is that of a lab.
func (s Site) HasCacheOfLab() bool { return s.ofLab != "" && s.Cache == s.ofLab }

// OpenKernel reads the site's kernel, or else that of the bundle, or else this machine's own.
func (s Site) OpenKernel() (*kernel.Kernel, error) {
	path, err := typed.Abs(cmp.Or(string(s.Kernel), bundled.Kernel.Path(), kernel.Own()))
	if err != nil {
		return nil, err
	}
	k, err := kernel.Open(path)
	return k, s.OtherKernel(fault.Wrap(fault.ClassOf(err), err, "read the kernel for containers"))
}

// OtherKernel adds the remedy to an error of the site's kernel.
func (s Site) OtherKernel(err error) error {
	return fault.WithHint(err,
		fmt.Sprintf("to use another kernel, such as Debian's, set kernel in %s, or %s", s.file, EnvKernel))
}

// Init returns the content of fermata-init, which is installed with this program.
func Init() ([]byte, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	dir := filepath.Dir(self)
	ours := firstProgram(filepath.Join(dir, "fermata-init"), filepath.Join(dir, "../lib/fermata/fermata-init"))
	if ours == "" {
		return nil, fault.New(fault.NotFound, "fermata-init is neither in %s nor in ../lib/fermata", text.Shown(dir))
	}
	return os.ReadFile(ours)
}

// SharedDirs returns the directories that all containers of "fermata run" get.
func (s Site) SharedDirs() (all []share.Bind, _ error) {
	for _, list := range s.Binds {
		binds, err := share.ParseBinds(list, "/")
		if err != nil {
			return nil, fmt.Errorf("binds in %s: %w", s.file, err)
		}
		all = append(all, binds...)
	}
	return all, nil
}

// Programs finds the programs that go into an initramfs or make it.
func (s Site) Programs(ctx context.Context) (p initramfs.Programs, err error) {
	if p.Init, err = Init(); err != nil {
		return p, err
	}
	if p.MakeFS = cmp.Or(bundled.MakeFS.Path(), installed("mke2fs")); p.MakeFS == "" {
		return p, fault.WithHint(fault.New(fault.NotFound, "containers need mke2fs"), "install e2fsprogs")
	}
	path := cmp.Or(string(s.BusyBox), bundled.BusyBox.Path(), installed("busybox"))
	if p.BusyBox, p.Applets, err = readBusyBox(ctx, path); err != nil {
		return p, fault.WithHint(fault.Wrap(fault.NotFound, err, "containers need a static BusyBox"),
			"install busybox-static, or set busybox in "+s.file)
	}
	return p, nil
}

// installed ignores PATH, in which users lack sbin, and jobs may have anything.
func installed(name string) string {
	return firstProgram("/usr/sbin/"+name, "/sbin/"+name, "/usr/bin/"+name, "/bin/"+name)
}

func firstProgram(paths ...string) string {
	for _, path := range paths {
		if _, err := exec.LookPath(path); err == nil {
			return path
		}
	}
	return ""
}

// applets are those that our scripts use in guests.
const applets = `sh cat chmod date dd df env find grep head id ln mkdir mkfifo mktemp mv readlink rm setsid
	sha256sum sleep stat sync tail xargs`

func readBusyBox(ctx context.Context, path string) (content []byte, has []string, _ error) {
	if path == "" {
		return nil, nil, errors.New("none is installed")
	}
	f, err := elf.Open(path)
	if err != nil {
		return nil, nil, err
	}
	defer func() { _ = f.Close() }() // only read
	if slices.ContainsFunc(f.Progs, func(p *elf.Prog) bool { return p.Type == elf.PT_INTERP }) {
		return nil, nil, fmt.Errorf("%s is linked dynamically", text.Shown(path))
	}
	cmd := exec.CommandContext(ctx, path, "--list")
	cmd.Args[0] = "busybox" // it goes by its name
	list, err := cmd.Output()
	if err != nil {
		return nil, nil, fmt.Errorf("%s --list: %w", text.Shown(path), err)
	}
	has = strings.Fields(string(list))
	lacks := slices.DeleteFunc(strings.Fields(applets), func(a string) bool { return slices.Contains(has, a) })
	if len(lacks) > 0 {
		return nil, nil, fmt.Errorf("%s lacks %s", text.Shown(path), strings.Join(lacks, ", "))
	}
	content, err = os.ReadFile(path)
	return content, has, err
}
