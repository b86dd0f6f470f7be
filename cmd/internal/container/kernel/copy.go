package kernel

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
)

// ForShares is the module that a guest wishes for if it may get shared directories.
const ForShares = "fuse"

// FileSystems returns those that images have.
func FileSystems() []string { return []string{"erofs", "squashfs"} }

// CopyTo writes the kernel to path, and beside it all modules that containers can need. Open finds them there.
func (k *Kernel) CopyTo(path string) error {
	builtIn, err := os.ReadFile(filepath.Join(k.dir, builtInList))
	if err != nil {
		return err
	}
	files := map[string][]byte{builtInList: builtIn, moduleList: nil}
	for _, fileSystem := range FileSystems() {
		first, then, err := k.Modules(fileSystem, ForShares)
		if err != nil {
			return err
		}
		for _, m := range slices.Concat(first, then) {
			if file := m.Name + ".ko"; files[file] == nil {
				files[file], files[moduleList] = m.Content, append(files[moduleList], file+"\n"...)
			}
		}
	}
	dir := filepath.Join(filepath.Dir(path), "modules", k.Release)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	for name, content := range files {
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, name), content, 0o644))
	}
	return errors.Join(err, os.WriteFile(path, k.Image, 0o644))
}
