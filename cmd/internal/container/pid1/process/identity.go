package process

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"strconv"
	"strings"
)

// Identity is a user, and the surroundings of that user's programs.
type Identity struct {
	UID, GID uint32
	Groups   []uint32
	Name     string // empty: the image has none for it
	Home     string // likewise
	Env      []string
	Dir      string
	Umask    *uint32 // nil: the init's
}

// Getenv returns the value of a variable.
func (id Identity) Getenv(name string) string {
	for _, v := range id.Env {
		if value, is := strings.CutPrefix(v, name+"="); is {
			return value
		}
	}
	return ""
}

// With returns the identity with more variables, each NAME=VALUE. They replace those of the same name.
func (id Identity) With(variables ...string) Identity {
	id.Env = slices.Clone(id.Env)
	for _, v := range variables {
		if name, _, valid := strings.Cut(v, "="); valid {
			id.Env = append(slices.DeleteFunc(id.Env, func(old string) bool { return strings.HasPrefix(old, name+"=") }), v)
		}
	}
	return id
}

// In returns the identity in another directory. If it has PWD, that follows.
func (id Identity) In(dir string) Identity {
	if id.Dir = dir; id.Getenv("PWD") != "" {
		return id.With("PWD=" + dir)
	}
	return id
}

// Lookup finds USER[:GROUP] in the files of an image, as the OCI image specification says (config.md, User). A number
// needs no entry, and a group replaces all of the user's.
func Lookup(image fs.FS, who string) (id Identity, err error) {
	user, group, hasGroup := strings.Cut(who, ":")
	users, usersErr := table(image, "etc/passwd", 6)
	groups, groupsErr := table(image, "etc/group", 4)
	if err := errors.Join(usersErr, groupsErr); err != nil {
		return id, err
	}
	if user == "" {
		user = "0"
	}
	entry, uid, found := findEntry(users, user)
	if id.UID = uid; !found {
		return id, fmt.Errorf("the image has no user %q", user)
	}
	if entry != nil {
		id.Name, id.Home = entry[0], entry[5]
		id.GID, _ = number(entry[3])
	}
	if hasGroup && group != "" {
		if _, id.GID, found = findEntry(groups, group); !found {
			return id, fmt.Errorf("the image has no group %q", group)
		}
		return id, nil
	}
	for _, g := range groups {
		if gid, valid := number(g[2]); valid && id.Name != "" && slices.Contains(strings.Split(g[3], ","), id.Name) {
			id.Groups = append(id.Groups, gid)
		}
	}
	return id, nil
}

// table returns the lines of a file like passwd(5) that have enough fields, and a number as the third.
func table(image fs.FS, name string, fields int) (entries [][]string, _ error) {
	text, err := fs.ReadFile(image, name)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	for line := range strings.Lines(string(text)) {
		if entry := strings.Split(strings.TrimSpace(line), ":"); len(entry) >= fields {
			if _, valid := number(entry[2]); valid {
				entries = append(entries, entry)
			}
		}
	}
	return entries, nil
}

// findEntry looks for a name or a number. Numbers and root are found without an entry, too.
func findEntry(entries [][]string, key string) (entry []string, id uint32, found bool) {
	id, numeric := number(key)
	for _, e := range entries {
		if own, _ := number(e[2]); numeric && own == id || !numeric && e[0] == key {
			return e, own, true
		}
	}
	return nil, id, numeric || key == "root"
}

func number(text string) (uint32, bool) {
	n, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		return 0, false
	}
	return uint32(n), true
}
