package results

import (
	"context"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"fermata/cmd/internal/shell"
	"fermata/protocol/fault"
	"fermata/protocol/text"
)

// maxNesting bounds links in directories that links have brought. Linux follows as many in one path.
const maxNesting = 40

// link is a symbolic link among the results. It stays a link, or is replaced by what it leads to.
type link struct {
	item
	named  bool    // a pattern of Out has matched the link itself, so all that it leads to is wanted
	within []graft // the links that have brought it
	raw    string  // its content
	end    string  // the path to which it leads at last; empty: nowhere
}

// graft is a tree of the guest that takes the name of a link.
type graft struct{ path, name string }

// followLinks decides about links, and about those that they bring.
func (s *survey) followLinks(ctx context.Context, links []link) error {
	for depth := 0; len(links) > 0; depth++ {
		if depth == maxNesting {
			return fault.New(fault.Invalid, "links lead through more than %d directories", maxNesting)
		}
		if err := s.readLinks(ctx, links); err != nil {
			return err
		}
		s.noteOutward(links)
		var err error
		if links, err = s.bringAll(ctx, slices.DeleteFunc(links, s.staysLink)); err != nil {
			return err
		}
	}
	if len(s.cfg.Out) == 0 {
		return nil
	}
	for name := range maps.Clone(s.items) { // Out may name a link, and also something behind it
		for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
			if s.items[dir].isLink() {
				delete(s.items, dir)
			}
		}
	}
	return nil
}

// bringAll calls bring for some links, and returns the links that they have brought.
func (s *survey) bringAll(ctx context.Context, links []link) (next []link, _ error) {
	behind, err := s.behind(ctx, links)
	if err != nil {
		s.outcome.leave(s.Name, "", err)
	}
	for _, l := range links {
		next = append(next, s.bring(l, behind)...)
		if err := checkCount(len(s.items) + len(next)); err != nil {
			return nil, err
		}
	}
	return next, nil
}

func isOfKernel(name string) bool {
	_, inProc := below("/proc", name)
	_, inSys := below("/sys", name)
	return inProc || inSys
}

// readLinksScript prints the content of each link on its input, and the path to which it leads, or "denied".
const readLinksScript = `xargs -0 -r sh -c 'for link; do
	readlink "$link"; printf "\0"
	if [ -e "$link" ]; then readlink -f "$link"; else
		case $(LC_ALL=C stat -L "$link" 2>&1) in *"Permission denied") echo denied; esac
	fi; printf "\0"
done' sh`

func (s *survey) readLinks(ctx context.Context, links []link) error {
	var paths []string
	for _, l := range links {
		paths = append(paths, l.path)
	}
	answer, err := shell.Script{What: "read the links", Body: readLinksScript, Stdin: shell.List(paths...)}.Ask(ctx, s.in)
	if err != nil {
		return err
	}
	parts := strings.Split(answer, "\x00")
	if len(parts) != 2*len(links)+1 {
		return notARecord(answer)
	}
	for i := range links {
		links[i].raw, links[i].end = oneLine(parts[2*i]), oneLine(parts[2*i+1])
	}
	return nil
}

// staysLink keeps a link if it does not matter what the guest has behind it.
func (s *survey) staysLink(l link) bool {
	if l.raw == "" {
		s.outcome.leave(s.Name, l.name, fault.New(fault.NotFound, "the link has vanished"))
		return true
	}
	if l.end == "denied" {
		if !l.untouched() {
			s.outcome.leave(s.Name, l.name, fault.New(fault.Denied, "the user may not follow the link to %s", l.raw))
		}
		return true
	}
	if l.named && l.end != "" {
		return false
	}
	same, inside := s.onHost(l)
	name, endsInside := below(s.physical, l.end)
	for _, g := range l.within {
		if rest, grafted := below(g.path, l.end); grafted && !endsInside {
			s.keepLink(l, relative(l.name, path.Join(g.name, rest)), false)
			return true
		}
	}
	turnsBack := strings.Contains(strings.TrimLeft(l.raw, "./")+"/", "/../") // perhaps behind a link that leads out
	switch {
	case l.end == "" || isOfKernel(l.end):
		s.keepLink(l, same, !inside)
	case endsInside && s.isUnselected(name, l):
		return false
	case endsInside && !inside:
		s.keepLink(l, relative(l.name, name), false)
	case endsInside, inside && len(s.cfg.Out) == 0 && !turnsBack: // another link leads on
		s.keepLink(l, same, false)
	default:
		return false
	}
	return true
}

// onHost returns the content that a link would have if the script had run on this machine, and whether it names
// something in the working directory.
func (s *survey) onHost(l link) (target string, inside bool) {
	if !path.IsAbs(l.raw) {
		return l.raw, len(l.within) == 0 && filepath.IsLocal(path.Join(path.Dir(l.name), l.raw))
	}
	for _, dir := range []string{s.logical, s.physical} {
		if _, inside := below(dir, path.Clean(l.raw)); inside && strings.HasPrefix(l.raw, dir) {
			return strings.TrimSuffix(s.cfg.HostDir, "/") + strings.TrimPrefix(l.raw, strings.TrimSuffix(dir, "/")), true
		}
	}
	return l.raw, false
}

// isUnselected reports whether a link leads to a name that Out has left out, and that is no directory of the inputs.
func (s *survey) isUnselected(name string, l link) bool {
	_, selected := s.items[name]
	_, above := below(name, l.name)
	return len(s.cfg.Out) > 0 && !selected && !above && name != "." && !s.staged.versions[name].isDir()
}

// relative returns the content of a link from one name in the job's directory to another.
func relative(from, to string) string {
	target, _ := filepath.Rel(path.Dir(from), to) // both are local
	return target
}

func (s *survey) keepLink(l link, target string, leaves bool) {
	if l.target, l.leaves = target, leaves; l.isResult() {
		s.items[l.name] = l.item
	}
}

// behind lists what links may bring, sorted by path.
func (s *survey) behind(ctx context.Context, links []link) ([]record, error) {
	ends := map[string]bool{} // whether all of it is wanted
	for _, l := range links {
		ends[l.end] = ends[l.end] || l.named
	}
	wanted := func(name string) bool {
		for !ends[name] && name != path.Dir(name) {
			name = path.Dir(name)
		}
		return ends[name]
	}
	closed := map[string]bool{} // old directories that the user may be unable to read
	harmless := func(complaint string) bool {
		dir, denied := strings.CutSuffix(strings.TrimPrefix(complaint, "find: "), ": Permission denied")
		// The files of other programs come and go.
		return denied && closed[strings.Trim(dir, "'")] || strings.HasSuffix(complaint, "No such file or directory")
	}
	found := map[string]record{}
	err := list(ctx, s.in, "/", slices.Sorted(maps.Keys(ends)), harmless, func(r record) error {
		if !path.IsAbs(r.path) || path.Clean(r.path) != r.path {
			return notARecord(r.path)
		}
		if !s.isOurs(r.path) && (s.isWritten(r) || wanted(r.path)) {
			found[r.path] = r
		} else if r.isDir() && r.perm()&0o005 != 0o005 {
			closed[r.path] = true
		}
		return checkCount(len(found) + len(closed))
	})
	return slices.SortedFunc(maps.Values(found), func(a, b record) int { return strings.Compare(a.path, b.path) }), err
}

// isWritten reports whether a file may have been written since staging.
func (s *survey) isWritten(r record) bool {
	if name, inside := below(s.physical, r.path); inside {
		return s.staged.versions[name] != r.version
	}
	if r.changed.Nanosecond() == 0 { // as on a file system that keeps only seconds
		return r.changed.Unix() >= s.since.Unix()
	}
	return !r.changed.Before(s.since)
}

// bring puts the data behind a link in its place, if there is any. It returns the links among that.
func (s *survey) bring(l link, behind []record) (links []link) {
	_, endsInside := below(s.physical, l.end)
	var items []item
	var files, size int64
	for _, r := range treeIn(behind, l.end) {
		if _, inside := below(s.physical, r.path); l.named || s.isWritten(r) && inside == endsInside {
			rest, _ := below(l.end, r.path)
			it := item{record: r, from: s, name: path.Join(l.name, rest), replacesLink: rest == "." && !l.untouched()}
			it.adopted = l.adopted
			if items = append(items, it); r.isFile() || r.isLink() {
				files, size = files+1, size+min(r.size, r.allocated)
			}
		}
	}
	switch {
	case l.named:
	case files == 0 && l.adopted && len(l.within) == 0: // the link itself is a result of the first guest
		return nil
	case files == 0:
		target, inside := s.onHost(l)
		s.keepLink(l, target, !endsInside || !inside)
		return nil
	case size > s.cfg.LinkLimit:
		s.outcome.leave(s.Name, l.name, fault.WithHint(fault.New(fault.Invalid, "the link leads to %s of new data in %s",
			text.Bytes(size), text.Shown(l.end)), "raise --link-limit"))
		return nil
	}
	s.brought[l.name], _ = s.onHost(l)
	within := append(slices.Clone(l.within), graft{l.end, l.name})
	for _, it := range items {
		if it.isLink() {
			links = append(links, link{item: it, within: within})
		} else {
			s.items[it.name] = it
		}
	}
	return links
}

// treeIn returns the records for a path and all below it.
func treeIn(sorted []record, top string) (tree []record) {
	search := func(name string) (int, bool) {
		return slices.BinarySearchFunc(sorted, name, func(r record, name string) int { return strings.Compare(r.path, name) })
	}
	dir := strings.TrimSuffix(top, "/") + "/"
	if i, found := search(top); found && top != dir {
		tree = append(tree, sorted[i])
	}
	for i, _ := search(dir); i < len(sorted) && strings.HasPrefix(sorted[i].path, dir); i++ {
		tree = append(tree, sorted[i])
	}
	return tree
}
