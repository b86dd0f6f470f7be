// Command describe prints all that a program can see of each file below a directory, as JSON. Its further arguments
// are names to leave out.
package main

import (
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

func main() {
	all, err := describe(os.Args[1], os.Args[2:])
	if err := errors.Join(err, json.NewEncoder(os.Stdout).Encode(all)); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func describe(top string, without []string) (map[string]string, error) {
	all, names := map[string]string{}, map[uint64]string{}
	return all, filepath.Walk(top, func(path string, info fs.FileInfo, err error) error {
		name := filepath.Join("/", strings.TrimPrefix(path, top))
		if err != nil {
			return err
		} else if slices.Contains(without, name) {
			return filepath.SkipDir
		}
		st := info.Sys().(*syscall.Stat_t)
		if _, again := names[st.Ino]; !again {
			names[st.Ino] = name
		}
		var content []byte
		if info.Mode().IsRegular() && (st.Nlink == 1 || names[st.Ino] == name) {
			content, err = os.ReadFile(path)
		} else if info.IsDir() && path != top {
			content, err = dots(path)
		}
		target, _ := os.Readlink(path)
		line := fmt.Sprintf("%s %d:%d device %x, %d names with %q, %d, %.6x %q", info.Mode(), st.Uid, st.Gid, st.Rdev,
			st.Nlink, names[st.Ino], info.ModTime().UnixNano(), sha256.Sum256(content), target)
		buffer := make([]byte, 4096)
		n, listErr := unix.Llistxattr(path, buffer)
		for _, attribute := range slices.Sorted(strings.SplitSeq(string(buffer[:max(n, 0)]), "\x00")) {
			if attribute == "" || attribute == "security.selinux" {
				continue
			}
			n, getErr := unix.Lgetxattr(path, attribute, buffer)
			line, err = line+fmt.Sprintf(" %s=%q", attribute, buffer[:max(n, 0)]), errors.Join(err, getErr)
		}
		all[strconv.Quote(name)] = line // JSON would change a name that is not UTF-8
		return errors.Join(err, listErr)
	})
}

// dots says whether a directory lists the right inodes for itself and its parent. Lookups do not use these entries.
func dots(dir string) (right []byte, _ error) {
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	var all []byte
	for buffer, n := make([]byte, 1<<16), 1; n > 0 && err == nil; { // a signal makes a call return fewer
		n, err = unix.Getdents(int(f.Fd()), buffer)
		all = append(all, buffer[:max(n, 0)]...)
	}
	for rest := all; len(rest) > 0; rest = rest[binary.NativeEndian.Uint16(rest[16:]):] { // getdents(2)
		if name := unix.ByteSliceToString(rest[19:]); name == "." || name == ".." {
			var st unix.Stat_t
			err = errors.Join(err, unix.Stat(dir+"/"+name, &st))
			right = fmt.Append(right, st.Ino == binary.NativeEndian.Uint64(rest))
		}
	}
	return right, errors.Join(err, f.Close())
}
