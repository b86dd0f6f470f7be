package origin

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"fermata/coordinator/spec"
)

// bound begins the key of a file or directory that a container gets a copy of.
const bound = "bound path "

// byProducts are the patterns of the names that change when somebody merely tests or commits a project.
var byProducts = []string{
	".git", "__pycache__", ".pytest_cache", ".hypothesis", ".coverage", ".coverage.*", "htmlcov", "cover*.out",
	"coverage.xml", "junit*.xml", "report.xml", "TEST-*.xml",
}

func isByProduct(name string) bool {
	return slices.ContainsFunc(byProducts, func(pattern string) bool {
		matches, _ := filepath.Match(pattern, name) // the patterns are valid
		return matches
	})
}

func boundBy(c *spec.Container) (things []string) {
	for _, m := range c.Mounts {
		if m.Type == spec.MountBind && m.Source != "" {
			things = append(things, bound+m.Source)
		}
	}
	return things
}

// readBound covers the names, modes and contents of files and links, apart from the results of campaigns.
func readBound(ctx context.Context, top string) string {
	top, err := filepath.EvalSymlinks(top)
	if os.IsNotExist(err) {
		return "missing"
	}
	sum := sha256.New()
	err = filepath.Walk(top, func(path string, info fs.FileInfo, err error) error {
		content := ""
		switch {
		case err != nil:
			return err
		case info.IsDir():
			_, lacks := os.Stat(filepath.Join(path, "trials.jsonl"))
			if path != top && (lacks == nil || isByProduct(info.Name())) {
				return fs.SkipDir
			}
			return ctx.Err()
		case path != top && isByProduct(info.Name()):
			return nil
		case info.Mode().IsRegular():
			if content = read(ctx, nil, path); content == "" {
				return fs.ErrPermission
			}
		case info.Mode()&fs.ModeSymlink != 0:
			content, err = os.Readlink(path)
		}
		_, _ = fmt.Fprintf(sum, "%q %s %q\n", path[len(top):], info.Mode(), content) // a hash takes everything
		return err
	})
	if err != nil {
		return ""
	}
	return fmt.Sprintf("sha256:%x", sum.Sum(nil))
}
