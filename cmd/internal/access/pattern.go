package access

import (
	"path"
	"regexp"
	"slices"
	"strings"

	"mvdan.cc/sh/v3/pattern"
)

// source is something to copy.
type source struct {
	name    string
	matched bool // a pattern has found it, so the user has not named it
}

func named(names ...string) (all []source) {
	for _, name := range names {
		all = append(all, source{name: name})
	}
	return all
}

// expand replaces the patterns among names by their matches, since no shell has seen them.
func (g inGuest) expand(names []string) (all []source) {
	for _, name := range names {
		name = resolve(name)
		var matches []string
		if strings.ContainsAny(name, "*?[") {
			if _, err := g.Lstat(name); err != nil {
				matches = glob(g, name)
			}
		}
		if len(matches) == 0 { // a pattern is then reported as missing
			all = append(all, source{name: name})
		}
		for _, match := range matches {
			all = append(all, source{name: match, matched: true})
		}
	}
	return all
}

// glob returns the names that a shell would put in place of a pattern. Like a shell, it passes over directories that
// it cannot read.
func glob(in tree, whole string) []string {
	found := []string{""}
	for i, part := range strings.Split(whole, "/") {
		var next []string
		for _, dir := range found {
			if i > 0 {
				dir += "/"
			}
			for _, name := range namesFor(in, dir, part) {
				next = append(next, dir+name)
			}
		}
		found = next
	}
	if last := whole[strings.LastIndexByte(whole, '/')+1:]; matcherOf(last) == nil {
		found = slices.DeleteFunc(found, func(name string) bool {
			_, err := in.Lstat(name) // with a slash at its end, only a directory is found
			return err != nil
		})
	}
	return found
}

// namesFor returns what one part of a pattern stands for in a directory.
func namesFor(in tree, dir, part string) (names []string) {
	matcher := matcherOf(part)
	if matcher == nil {
		return []string{escape.ReplaceAllString(part, "$1")}
	}
	hidden := strings.HasPrefix(part, ".") || strings.HasPrefix(part, `\.`)
	infos, _ := in.ReadDir(dir + ".")
	for _, info := range infos {
		name := info.Name()
		if name == path.Base(name) && name != "." && name != ".." && name != "/" &&
			hidden == strings.HasPrefix(name, ".") && matcher.MatchString(name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

var escape = regexp.MustCompile(`\\(.)`)

// matcherOf returns nil if a part of a pattern stands for itself, as a malformed one does.
func matcherOf(part string) *regexp.Regexp {
	if !pattern.HasMeta(part, 0) {
		return nil
	}
	expression, err := pattern.Regexp(part, pattern.EntireString)
	if err != nil {
		return nil
	}
	matcher, _ := regexp.Compile(expression)
	return matcher
}
