// Package account looks up the users of this machine, including those that only a name service knows,
// such as LDAP or SSSD (nsswitch.conf(5)).
//
// A static binary cannot load the modules of the name service switch, so os/user sees only /etc/passwd
// and /etc/group. This package runs getent(1) and id(1) instead.
package account

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"fermata/protocol/fault"
)

// budget limits one question to a name service, whose server may not answer.
const budget = 30 * time.Second

// Hooks of batch systems run without PATH.
const (
	getent = "/usr/bin/getent"
	id     = "/usr/bin/id"
)

// User is an entry of the user database.
type User struct {
	Name string
	UID  uint32
	GID  uint32 // of the primary group
}

// Lookup returns the user with a name or a decimal ID. If there is none, the error has the class
// fault.NotFound.
func Lookup(ctx context.Context, nameOrID string) (User, error) {
	entry, err := ask(ctx, getent, "passwd", "--", nameOrID)
	const keyNotFound = 2 // getent(1)
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == keyNotFound {
		return User{}, fault.New(fault.NotFound, "unknown user %q", nameOrID)
	}
	if err != nil {
		return User{}, fmt.Errorf("look up user %q: %w", nameOrID, err)
	}
	fields := strings.Split(entry, ":") // name, password, UID, GID and more; passwd(5)
	if len(fields) < 4 {
		return User{}, fmt.Errorf("look up user %q: getent printed %q", nameOrID, entry)
	}
	ids, err := numbers(fields[2:4])
	if err != nil {
		return User{}, fmt.Errorf("look up user %q: %w", nameOrID, err)
	}
	return User{Name: fields[0], UID: ids[0], GID: ids[1]}, nil
}

// Groups returns the IDs of all groups of the user, the primary one included.
func (u User) Groups(ctx context.Context) (ids []uint32, err error) {
	list, err := ask(ctx, id, "-G", "--", u.Name)
	if err == nil {
		ids, err = numbers(strings.Fields(list))
	}
	if err != nil {
		return nil, fmt.Errorf("list the groups of %s: %w", u.Name, err)
	}
	return ids, nil
}

// ask runs a program and returns its output.
func ask(ctx context.Context, program string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, budget)
	defer cancel()
	out, err := exec.CommandContext(ctx, program, args...).Output()
	if err != nil && ctx.Err() != nil {
		return "", fmt.Errorf("the name service does not answer: %w", ctx.Err())
	}
	if err != nil {
		return "", fmt.Errorf("%s: %w", program, err)
	}
	return strings.TrimSpace(string(out)), nil
}

func numbers(words []string) ([]uint32, error) {
	ids := make([]uint32, len(words))
	for i, word := range words {
		n, err := strconv.ParseUint(word, 10, 32)
		if err != nil {
			return nil, fmt.Errorf("%q is not an ID", word)
		}
		ids[i] = uint32(n)
	}
	return ids, nil
}
