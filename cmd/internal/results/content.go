package results

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"strings"

	"fermata/cmd/internal/shell"
	"fermata/cmd/internal/sparse"
	"fermata/imageio/extent"
	"fermata/protocol/fault"
	"fermata/vmm/descriptor"
)

// content is what a guest says about a file.
type content struct {
	sparse.Layout
	digest string // SHA-256 of its data, without the holes, in hexadecimal
}

// isIn reports whether a file of the right size has the content.
func (c content) isIn(f *os.File) (bool, error) {
	buffer := make([]byte, min(max(c.Size, 1), 1<<20))
	copyTo := func(w io.Writer, parts extent.Set) error {
		for e := range parts.All() {
			if _, err := io.CopyBuffer(w, io.NewSectionReader(f, e.Off, e.Len), buffer); err != nil {
				return err
			}
		}
		return nil
	}
	digest := sha256.New()
	if err := copyTo(digest, c.Data); err != nil || hex.EncodeToString(digest.Sum(nil)) != c.digest {
		return false, err
	}
	holes := c.Holes()
	if holes.Empty() {
		return true, nil
	}
	data, err := descriptor.Data(f, 0, c.Size)
	if err == nil {
		err = copyTo(onlyZeros{}, data.Subtract(c.Data))
	}
	if errors.Is(err, errNotZero) {
		return false, nil
	}
	return err == nil, err
}

var errNotZero = errors.New("data in place of a hole")

type onlyZeros struct{}

func (onlyZeros) Write(p []byte) (int, error) {
	if !sparse.IsZero(p) {
		return 0, errNotZero
	}
	return len(p), nil
}

// dataScript prints parts of the file $1. Each line of its input has a number of blocks to skip, one of blocks to
// print, and one of further bytes. Only those go through head, which is slow in BusyBox.
var dataScript = fmt.Sprintf(`while read -r skip count rest; do
	[ "$count" = 0 ] || dd if="$1" bs=%[1]d skip="$skip" count="$count" 2>/dev/null
	[ "$rest" = 0 ] || dd if="$1" bs=%[1]d skip=$((skip + count)) count=1 2>/dev/null | head -c "$rest"
done`, sparse.Block)

// dataOf returns the script that prints the data of a file. A file that grows meanwhile prints the same.
func dataOf(path string, l sparse.Layout) shell.Script {
	var parts strings.Builder
	for e := range l.Data.All() {
		fmt.Fprintln(&parts, e.Off/sparse.Block, e.Len/sparse.Block, e.Len%sparse.Block)
	}
	return shell.Script{What: "read it", Body: dataScript, Args: []string{path}, Stdin: parts.String()}
}

// contentOf asks a guest about one file.
func contentOf(ctx context.Context, in shell.Runner, path string) (c content, err error) {
	if c.Layout, err = sparse.InGuest(ctx, in, path); err != nil {
		return c, err
	}
	script := dataOf(path, c.Layout)
	script.Body += " | sha256sum"
	answer, err := script.Ask(ctx, in)
	if c.digest, _, _ = strings.Cut(answer, " "); err == nil && len(c.digest) != 2*sha256.Size {
		err = fault.New(fault.Invalid, "the guest's sha256sum has printed %.100q", answer)
	}
	return c, err
}

var (
	// digestLine begins the answer for a file. BusyBox prints line breaks in names as they are, so each path is given
	// with two slashes at its beginning. Coreutils escapes them, and then begins the line with a backslash.
	digestLine = regexp.MustCompile(`(?m)^(\\?)([0-9a-f]{64})  //`)
	unescape   = strings.NewReplacer(`\\`, `\`, `\n`, "\n", `\r`, "\r")
)

// digestsOf asks a guest about many files at once. It returns the digests of those that it could read, by their paths.
func digestsOf(ctx context.Context, in shell.Runner, items []item) map[string]string {
	var paths []string
	for _, it := range items {
		paths = append(paths, "/"+it.path)
	}
	// The others are asked for singly, which finds the cause.
	answer, _ := shell.Script{Body: "xargs -0 -r sha256sum", Stdin: shell.List(paths...)}.Ask(ctx, in)
	digests, lines := map[string]string{}, digestLine.FindAllStringSubmatchIndex(answer, -1)
	for i, at := range lines {
		end := len(answer)
		if i+1 < len(lines) {
			end = lines[i+1][0]
		}
		path := oneLine(answer[at[1]-1 : end])
		if at[3] > at[2] {
			path = unescape.Replace(path)
		}
		digests[path] = answer[at[4]:at[5]]
	}
	return digests
}

func (c content) is(data []byte) bool {
	digest, _ := hex.DecodeString(c.digest) // a wrong one matches nothing
	own := sha256.Sum256(data)
	return bytes.Equal(digest, own[:])
}
