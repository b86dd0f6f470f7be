package batch

import (
	"context"
	"net/url"
	"slices"

	"fermata/cmd/internal/app"
	"fermata/cmd/internal/share"
	"fermata/cmd/internal/share/sitefs"
	"fermata/protocol/text"
)

// guestsOwn are the files that users bind to give a container what Fermata gives a guest in another way.
var guestsOwn = []string{"/etc/group", "/etc/hosts", "/etc/passwd", "/etc/resolv.conf"}

// planSite says which directories of the site the guests get.
func (r *runner) planSite(ctx context.Context) (err error) {
	s := &r.script
	var binds []share.Bind
	if r.apptainer != nil {
		if binds, err = r.apptainer.surround(ctx, r.op, s); err != nil {
			return err
		}
	}
	for _, list := range s.binds {
		given, err := share.ParseBinds(list, s.HostDir)
		if err != nil {
			return app.Usagef("--bind %v", err)
		}
		binds = append(binds, given...)
	}
	binds = slices.DeleteFunc(binds, func(b share.Bind) bool {
		if slices.Contains(guestsOwn, b.At) {
			r.env.Notice("not binding %s, because the guests need their own", text.Shown(b.At))
		}
		return slices.Contains(guestsOwn, b.At)
	})
	if r.apptainer != nil && !slices.ContainsFunc(binds, func(b share.Bind) bool { return b.Holds(s.HostDir) }) {
		binds = slices.Insert(binds, 0, share.Bind{Source: s.HostDir, At: s.HostDir})
	}
	s.bound = binds
	s.Site, err = share.Compose(binds)
	return err
}

// treeWords returns arguments for an anchor. Some launchers pass them through a shell.
func treeWords(trees []sitefs.Tree) (words []string) {
	for _, t := range trees {
		words = append(words, url.QueryEscape(string(t)))
	}
	return words
}

func treesOf(words []string) (trees []sitefs.Tree, _ error) {
	for _, word := range words {
		tree, err := url.QueryUnescape(word)
		if err != nil {
			return nil, app.Usagef("tree %q: %v", word, err)
		}
		trees = append(trees, sitefs.Tree(tree))
	}
	return trees, nil
}
