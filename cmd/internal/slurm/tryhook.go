package slurm

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"fermata/nodeagent/account"
	"fermata/protocol/text"
)

// The values of SLURM_SCRIPT_CONTEXT with which the doctor calls the hook. The hook then changes nothing, and
// prints an Answer. Releases that do not know them do nothing at all.
const (
	TrialOnNode       = "fermata_doctor_slurmd"
	TrialOnController = "fermata_doctor_slurmctld"
)

// Answer is what the hook prints in a trial, as one line of JSON.
type Answer struct {
	TimeoutMs int64  `json:"timeout_ms"` // the hook's --timeout
	Problem   string `json:"problem"`    // why a real call would fail; empty if it would not
}

const (
	// trialBudget limits a trial of the hook, whose own limit is usually far shorter.
	trialBudget    = 2 * time.Minute
	maxScriptBytes = 1 << 20
)

var (
	// hookCall matches a command that calls the hook, without redirections and what follows it.
	hookCall = regexp.MustCompile(`[^\s;&|(]*fermata\S* +slurm +hook[^\n;&|<>)#]*`)
	// redirected matches the descriptor of a redirection, which hookCall takes for an argument.
	redirected = regexp.MustCompile(`\s[12]$`)
	// otherScript matches the path of a script that may call the hook for the one that names it.
	otherScript = regexp.MustCompile(`/[\w./-]*fermata[\w.-]*`)
	// harmless matches a line that can do nothing but call the hook, test for a file, set a variable or exit.
	harmless = regexp.MustCompile(`^(` + strings.Join([]string{
		`(exec +)?\S*fermata\S* +slurm +hook[\w ./=-]*`,
		`(\[ +-[efx] +\S+ +\]|test +-[efx] +\S+) +\|\| +exit +\d+`,
		`(export +)?\w+=[\w./:"$-]*`,
		`set +-[eu]+`,
		`exit( +\d+)?`,
	}, "|") + `)$`)
)

// script is a prolog or an epilog that calls the hook.
type script struct {
	path string
	code []string // its lines, without comments
}

// readScript reads the beginning of a script. It has no code if it cannot be read.
func readScript(path string) script {
	s := script{path: path}
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() {
		return s
	}
	f, err := os.Open(path)
	if err != nil {
		return s
	}
	defer func() { _ = f.Close() }()                         // only read
	data, _ := io.ReadAll(io.LimitReader(f, maxScriptBytes)) // a part is better than nothing
	if bytes.IndexByte(data, 0) >= 0 {
		return s // a binary
	}
	for line := range strings.Lines(string(data)) {
		if line = strings.TrimSpace(line); line != "" && line[0] != '#' {
			s.code = append(s.code, line)
		}
	}
	return s
}

// call returns the command with which the script calls the hook, or "".
func (s script) call() string {
	return strings.TrimSpace(redirected.ReplaceAllString(hookCall.FindString(strings.Join(s.code, "\n")), ""))
}

// findHook returns the script that calls the hook for a setting: one that it names, or one that such a script calls.
func (s Settings) findHook(name string) (script, error) {
	if s[name] == "" {
		return script{}, fmt.Errorf("%s is not set", name)
	}
	problem := fmt.Errorf("%s does not call fermata slurm hook", s[name])
	for pattern := range strings.FieldsSeq(s[name]) {
		paths, _ := filepath.Glob(pattern) // a malformed pattern names no script
		if len(paths) == 0 {
			problem = fmt.Errorf("%s does not exist on this machine", pattern)
		}
		for _, path := range paths {
			outer := readScript(path)
			candidates := []script{outer}
			for _, inner := range otherScript.FindAllString(strings.Join(outer.code, "\n"), -1) {
				candidates = append(candidates, readScript(inner))
			}
			i := slices.IndexFunc(candidates, func(c script) bool { return c.call() != "" })
			if i < 0 {
				continue
			}
			if info, err := os.Stat(path); err == nil && info.Mode()&0o111 != 0 {
				return candidates[i], nil
			}
			problem = fmt.Errorf("%s is not executable", path)
		}
	}
	return script{}, problem
}

// errNotTried marks the reason why a hook could not be tried.
var errNotTried = errors.New("not tried")

// command returns what the doctor may execute. A site's own script may do harm outside a job, such as ending the
// processes of a user, so only its call of the hook is executed.
func (s script) command() ([]string, error) {
	other := func(line string) bool { return !harmless.MatchString(line) || strings.ContainsAny(line, "`(;&") }
	if !slices.ContainsFunc(s.code, other) {
		return []string{s.path}, nil
	}
	if strings.ContainsAny(s.call(), "$`\\") {
		return nil, fmt.Errorf("%w, because the call of the hook in %s depends on other commands", errNotTried, s.path)
	}
	return []string{"/bin/sh", "-c", s.call()}, nil
}

// try calls the hook as Slurm does: as the user, without a search path or any other part of our environment
// (prolog_epilog.html in Slurm's manual).
func (s script) try(ctx context.Context, user, scriptContext string) (Answer, error) {
	args, err := s.command()
	if err != nil {
		return Answer{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, trialBudget)
	defer cancel()
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	cmd.Dir, cmd.Env = "/", []string{"SLURM_SCRIPT_CONTEXT=" + scriptContext}
	cmd.SysProcAttr, cmd.WaitDelay = &syscall.SysProcAttr{Setpgid: true}, time.Second
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
	if cmd.SysProcAttr.Credential, err = credentialOf(ctx, user); err != nil {
		return Answer{}, err
	}
	var complaints bytes.Buffer
	cmd.Stderr = &complaints
	out, err := cmd.Output()
	if err != nil {
		return Answer{}, s.explain(err, complaints.String())
	}
	for line := range bytes.Lines(out) {
		if answer := (Answer{}); json.Unmarshal(line, &answer) == nil && answer.TimeoutMs != 0 {
			return answer, nil
		}
	}
	program := strings.Trim(strings.Fields(s.call())[0], `"'`)
	if _, err := exec.LookPath(program); err != nil && filepath.IsAbs(program) {
		return Answer{}, fmt.Errorf("%s does nothing, because %s is missing or not executable", s.path, program)
	}
	return Answer{}, fmt.Errorf("%s exits without an answer from the hook; %s may be an older release", s.path, program)
}

// explain says why a script has failed.
func (s script) explain(err error, complaints string) error {
	switch {
	case errors.Is(err, syscall.ENOEXEC):
		return fmt.Errorf("%s cannot be executed: its first line must be #!/bin/sh", s.path)
	case errors.Is(err, syscall.ENOENT):
		return fmt.Errorf("%s cannot be executed: its interpreter is missing, or it has Windows line ends", s.path)
	}
	said := text.Clip(strings.Join(strings.Fields(complaints), " "), 300)
	return fmt.Errorf("%s fails (%w): %s", s.path, err, cmp.Or(said, "it gives no reason"))
}

// credentialOf returns the credentials of a user that scontrol prints as NAME(ID), or nil if they are ours.
func credentialOf(ctx context.Context, user string) (*syscall.Credential, error) {
	name, _, _ := strings.Cut(cmp.Or(user, "root"), "(")
	u, err := account.Lookup(ctx, name)
	switch {
	case err != nil:
		return nil, err
	case int(u.UID) == os.Geteuid():
		return nil, nil
	case os.Geteuid() != 0:
		return nil, fmt.Errorf("%w, because only root can run it as %s", errNotTried, name)
	}
	groups, err := u.Groups(ctx)
	return &syscall.Credential{Uid: u.UID, Gid: u.GID, Groups: groups}, err
}
