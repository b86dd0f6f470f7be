package attempt

import (
	"regexp"
	"strconv"
	"strings"
)

// exitWord begins the line with which a guest ends its job. The status follows.
const exitWord = "fermata-exit "

const (
	// kernelStamp is the time of a kernel message, and its caller with CONFIG_PRINTK_CALLER.
	kernelStamp = `\[ *\d+\.\d{6}\](?:\[ *[TC]\d+\])?`
	// unitStatus begins a line of systemd about a unit.
	unitStatus = `\[(?:  OK  |FAILED|DEPEND| TIME )\] `
)

// exitPrefixes may stand before the exit word. Nothing else may, because a command that is traced or logged, or the
// command line of the kernel, can contain that word too.
var exitPrefixes = []string{
	`(?:<\d{1,3}>)?\[ *\d+\.\d+\](?:\[ *[TC]\d+\])?`, // the time, from the kernel or from journald
	`<\d{1,3}>`, // a priority
	`(?:\w{3} +\d+ [\d:.]+|\d{4}-[-\d:.+TZ]+)(?: [\w.-]+)?`, // the time and the host, from syslog
	`[^\s\[\]]+\[\d+\]:`,                  // a program and its process ID
	`(?:[\w.()-]+ )?login:`,               // the prompt of a getty
	`\[?[\w.-]+@[\w.-]+[: ][^\s#$]*[#$] `, // the prompt of a shell
	`(?:[\w.-]+:)?[/~][^\s#$]* ?[#$] `,    // the same in BusyBox
	`\[[ *]{6}\] .*\([^()]+ / [^()]+\)`,   // a job of systemd that is still running
}

var (
	exitLine = regexp.MustCompile(`^\s*(?:(?:` + strings.Join(exitPrefixes, "|") + `)\s*)*` +
		exitWord + `\s*(\d{1,3})\s*$`)
	exitAtEnd = regexp.MustCompile(`^(.*)(` + exitWord + `\d{1,3})\s*$`)
	// interruption begins a message that the kernel or systemd writes into the middle of another line.
	interruption = regexp.MustCompile(kernelStamp + "|" + unitStatus)
	// invisible matches the control sequences and control strings of ECMA-48, and control characters other than
	// tab and carriage return.
	invisible = regexp.MustCompile(
		`\x1b\[[0-?]*[ -/]*[@-~]|\x1b[\]P][^\a\x1b]*|\x1b[ -/]*[0-~]|[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]`)
	// printCommand ends with a command that prints what follows.
	printCommand = regexp.MustCompile(`\b(?:echo|printf)\s+["']?$`)

	// exitBegun matches the beginning of the line with a status, of which a checkpoint may have cut off the rest. A
	// shorter part would match ordinary output.
	exitBegun = regexp.MustCompile(`fermata-(?:e|ex|exi|exit[\s\d]*)?$`)
)

// exitFinder finds the line with which a guest ends its job, on a console that the guest's programs share with its
// kernel, its init system and a getty. The zero value is ready for use.
type exitFinder struct {
	begun string // the part of a line before a message interrupted it
}

// scan takes the next line of the console, without its end, and returns the status if the guest has printed one.
func (f *exitFinder) scan(line string) (status int, found bool) {
	line = invisible.ReplaceAllString(line, "")
	var candidates []string
	if at := interruption.FindAllStringIndex(line, -1); at != nil {
		last := at[len(at)-1][0]
		candidates = append(candidates, line[last:]) // the message is complete, and the interrupted line goes on later
		if f.begun += line[:last]; len(f.begun) > maxLine {
			f.begun = ""
		}
	} else {
		candidates = append(candidates, f.begun+line, f.begun)
		if !printCommand.MatchString(f.begun) {
			candidates = append(candidates, line)
		}
		f.begun = ""
	}
	for _, text := range candidates {
		if !strings.Contains(text, exitWord) {
			continue
		}
		for part := range strings.SplitSeq(text, "\r") { // each begins in the first column
			if m := exitLine.FindStringSubmatch(part); m != nil {
				status, _ = strconv.Atoi(m[1]) // digits
				return min(status, 255), true
			}
		}
	}
	return 0, false
}

// misplacedStatus returns the exit word and the number with which a line ends, unless the line shows a command.
func misplacedStatus(line string) string {
	if !strings.Contains(line, exitWord) {
		return ""
	}
	if m := exitAtEnd.FindStringSubmatch(line); m != nil && !printCommand.MatchString(m[1]) {
		return m[2]
	}
	return ""
}
