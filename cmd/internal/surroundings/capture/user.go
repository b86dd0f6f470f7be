package capture

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"strings"
	"time"

	"fermata/cmd/internal/surroundings"
)

// budget limits one question to a name service, whose server may not answer.
const budget = 30 * time.Second

// name adds to the numbers of a user what the name service knows. For a user whom it does not know, variables serve.
func name(ctx context.Context, u *surroundings.User) error {
	users, err := entries(ctx, "passwd", []uint32{u.UID})
	if err != nil {
		return err
	}
	if e := users[fmt.Sprint(u.UID)]; len(e) >= 7 {
		u.Name, u.About = surroundings.Text(e[0]), surroundings.Text(e[4])
		u.Home, u.Shell = surroundings.Text(e[5]), surroundings.Text(e[6])
	}
	u.Name = cmp.Or(u.Name, surroundings.Text(fmt.Sprint("user", u.UID)))
	u.Home = cmp.Or(u.Home, surroundings.Text(os.Getenv("HOME")), "/")

	groups, err := entries(ctx, "group", append(u.GroupIDs(), u.Group.GID))
	give := func(g *surroundings.Group) {
		if e := groups[fmt.Sprint(g.GID)]; e != nil {
			g.Name = surroundings.Text(e[0])
		}
	}
	give(&u.Group)
	for i := range u.Groups {
		give(&u.Groups[i])
	}
	return err
}

// entries returns the fields of those entries that exist, by their numbers. A static program cannot load the modules of
// the name service switch, so it asks getent(1).
func entries(ctx context.Context, database string, ids []uint32) (map[string][]string, error) {
	ctx, cancel := context.WithTimeout(ctx, budget)
	defer cancel()
	args := []string{database}
	for _, id := range ids {
		args = append(args, fmt.Sprint(id))
	}
	said, err := exec.CommandContext(ctx, "/usr/bin/getent", args...).Output()
	if errors.Is(err, fs.ErrNotExist) { // then the files are all that we can know
		if said, err = os.ReadFile("/etc/" + database); errors.Is(err, fs.ErrNotExist) {
			return nil, nil
		}
	}
	const someNotFound = 2
	if exit, is := errors.AsType[*exec.ExitError](err); err != nil && (!is || exit.ExitCode() != someNotFound) {
		return nil, fmt.Errorf("ask the name service for %s: %w", database, cmp.Or(ctx.Err(), err))
	}
	found := map[string][]string{}
	for line := range strings.Lines(string(said)) {
		if fields := strings.Split(strings.TrimSuffix(line, "\n"), ":"); len(fields) > 2 && found[fields[2]] == nil {
			found[fields[2]] = fields
		}
	}
	return found, nil
}
