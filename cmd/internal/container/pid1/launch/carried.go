package launch

import (
	"cmp"
	"errors"
	"maps"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"fermata/cmd/internal/container/pid1/process"
	"fermata/cmd/internal/container/plan"
	"fermata/cmd/internal/surroundings"
)

// EnterArgument makes the init's program call Enter.
const EnterArgument = "enter"

// Carried turns a login into one with the surroundings of a process in another guest. Their Inherited variables replace
// all of the login's, and those that describe a host then describe this one. Overriding ones stay as they are. The host
// file is kept in hostsDir.
//
// A process can only set its own limits and umask. So the login's command has to follow the words of prefix.
func Carried(s surroundings.Surroundings, login process.Identity, hostsDir string) (
	id process.Identity, prefix []string, err error,
) {
	env := surroundings.Variables{"PATH": login.Getenv("PATH")}
	maps.Copy(env, s.Inherited)
	host, err := os.Hostname()
	if err != nil {
		return id, nil, err
	}
	env["HOSTNAME"] = host
	describeHost(env, host, strings.Fields(string(s.Hosts)))
	for _, name := range s.Unset {
		delete(env, name)
	}
	maps.Copy(env, s.Overriding)
	env["PATH"] = withOurs(env["PATH"])
	if s.Hosts != "" && env[surroundings.HostFile] != "" {
		if err := keepHosts(env, []byte(s.Hosts), hostsDir); err != nil {
			return id, nil, err
		}
	}

	id = login
	id.Env = env.List()
	rest := surroundings.Surroundings{Limits: s.Limits, Umask: s.Umask, Dir: s.Dir}
	if u := s.User; u != nil {
		if id.UID, id.GID, id.Groups = u.UID, u.Group.GID, u.GroupIDs(); u.UID != login.UID {
			id.Name, id.Home, id.Dir = string(u.Name), cmp.Or(env["HOME"], "/"), "/"
			rest.User = &surroundings.User{Home: surroundings.Text(id.Home)}
		}
	}
	encoded, err := rest.Encode()
	return id, []string{plan.Init, EnterArgument, string(encoded)}, err
}

// describeHost corrects those of Slurm's variables for a node that are set.
func describeHost(env surroundings.Variables, host string, slots []string) {
	right := surroundings.Variables{
		"SLURMD_NODENAME": host, "SLURM_TOPOLOGY_ADDR": host, "SLURM_CPUS_ON_NODE": strconv.Itoa(runtime.NumCPU()),
	}
	var before []string
	for _, name := range slots {
		if name == host {
			right["SLURM_NODEID"] = strconv.Itoa(len(before))
			break
		} else if !slices.Contains(before, name) {
			before = append(before, name)
		}
	}
	for name, value := range right {
		if _, set := env[name]; set {
			env[name] = value
		}
	}
}

// Enter takes the arguments behind EnterArgument in the prefix of Carried, and becomes the command.
func Enter(args []string) int {
	if len(args) < 2 {
		return fail(notSetUp, errors.New("usage: "+EnterArgument+" JSON COMMAND [ARGUMENT...]"))
	}
	env := surroundings.Parse(os.Environ())
	s, err := surroundings.Decode([]byte(args[0]))
	if err == nil {
		env["PWD"], err = changeDir(s)
	}
	if err != nil {
		return fail(notSetUp, err)
	}
	return settle(s, env, args[1:])
}
