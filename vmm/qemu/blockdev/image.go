package blockdev

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"fermata/vmm"
)

// Image is one image in the chain of a disk.
type Image struct {
	// Format is raw or qcow2 if the image is no more than that. Otherwise it describes the image
	// for people, such as "vmdk" or "encrypted qcow2".
	Format string `json:"format"`
	// Path is the absolute path of its file or block device. It is empty if it has none, or if that
	// is not known.
	Path string `json:"path,omitempty"`
	// Storage is equal for two images only if they are the same storage, on whichever nodes. It is
	// empty if nothing is known.
	Storage string `json:"storage,omitempty"`
}

// imageInfo is ImageInfo in qapi/block-core.json.
type imageInfo struct {
	Filename  string     `json:"filename"`
	Format    string     `json:"format"`
	Size      int64      `json:"virtual-size"`
	Encrypted bool       `json:"encrypted"`
	Below     *imageInfo `json:"backing-image"` // also the node below a filter
}

// filters are the drivers that pass all data on to another node.
var filters = []string{"throttle", "copy-on-read", "copy-before-write", "preallocate", "compress", "mirror_top", "commit_top"}

// chain returns i and the images below it. pid is QEMU's.
func (i *imageInfo) chain(pid int) (images []Image) {
	for ; i != nil; i = i.Below {
		if slices.Contains(filters, i.Format) {
			continue
		}
		image := Image{Format: i.Format}
		if i.Format == "file" || i.Format == "host_device" {
			image.Format = "raw"
		}
		if i.Encrypted {
			image.Format = "encrypted " + i.Format
		}
		switch name := plainName(i.Filename); {
		case strings.Contains(name, "://") || strings.HasPrefix(name, "rbd:"):
			image.Storage = remoteStorage(name)
		case name != "":
			image.Path, image.Storage = identify(pid, locate(pid, name))
		}
		images = append(images, image)
	}
	return images
}

// chainWithin is chain for files whose server may hang. It then leaves a goroutine behind until the server
// answers. They do not pile up, because QEMU examines the same files before it answers query-block.
func (i *imageInfo) chainWithin(ctx context.Context, pid int) ([]Image, error) {
	found := make(chan []Image, 1)
	go func() { found <- i.chain(pid) }()
	select {
	case images := <-found:
		return images, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: examine %q: %w", vmm.ErrDisk, i.Filename, context.Cause(ctx))
	}
}

// identify returns Image.Path and Image.Storage for a path of a process.
func identify(pid int, path string) (ours, storage string) {
	inside, err := os.Stat(fmt.Sprintf("/proc/%d/root%s", pid, path))
	if path == "" || err != nil { // a set of descriptors, or the temporary file of -snapshot
		return "", ""
	}
	st := inside.Sys().(*syscall.Stat_t)
	// In a container, the path may mean another file. libvirt gives QEMU its own nodes for the same devices.
	if here, err := os.Stat(path); err == nil && (os.SameFile(here, inside) || st.Rdev != 0 && here.Sys().(*syscall.Stat_t).Rdev == st.Rdev) {
		ours = path
	}
	return ours, fileStorage(pid, st)
}

// plainName returns the path or URL in the name of an image. QEMU uses JSON as the name if the image
// has options that change its content, such as another backing file. The result is empty if the image
// is only a part of a file.
func plainName(name string) string {
	text, isJSON := strings.CutPrefix(name, "json:")
	if !isJSON {
		return name
	}
	var options struct {
		Offset, Size any
		File         struct{ Filename string }
	}
	if json.Unmarshal([]byte(text), &options) != nil || options.Offset != nil || options.Size != nil {
		return ""
	}
	return options.File.Filename
}

// locate returns the absolute path of a file that a process has opened by name, or "".
func locate(pid int, name string) string {
	proc := fmt.Sprintf("/proc/%d", pid)
	if filepath.IsAbs(name) {
		return name
	}
	// The working directory is only a guess, because -daemonize changes it.
	dir, _ := os.Readlink(filepath.Join(proc, "cwd"))
	guess, _ := filepath.EvalSymlinks(dir + "/" + name) // Join would drop "link/.."
	links, _ := filepath.Glob(filepath.Join(proc, "fd", "*"))
	var similar []string
	for _, link := range links {
		open, err := os.Readlink(link)
		switch open = strings.TrimSuffix(open, " (deleted)"); {
		case err != nil:
		case open == guess:
			return open
		case strings.HasSuffix(open, filepath.Join("/", name)) && !slices.Contains(similar, open):
			similar = append(similar, open)
		}
	}
	if len(similar) != 1 {
		return ""
	}
	return similar[0]
}
