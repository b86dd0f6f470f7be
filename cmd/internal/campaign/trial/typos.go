package trial

import (
	"context"
	"regexp"
	"strings"

	"fermata/cmd/internal/campaign/scenario"
	"fermata/cmd/internal/campaign/verdict"
	"fermata/protocol/fault"
)

// cannotRun matches what shells and nohup say about a line that they cannot run.
var cannotRun = regexp.MustCompile(`^-?(\S*/)?([a-z]{0,2}sh|nohup): .*` +
	`(not found|No such file|Permission denied|Directory nonexistent|[Ss]yntax error)`)

// lookForTypos notices a load that expects no answer, but was typed at a login prompt or refused by a shell.
func (v *visit) lookForTypos(ctx context.Context) {
	for _, s := range v.File.Load {
		words := strings.Fields(s.Type)
		if len(words) == 0 || s.Expect != nil {
			continue
		}
		unknown := regexp.MustCompile(`(^|: )` + regexp.QuoteMeta(words[0]) + `: ((command )?not found|No such file)`)
		follows := map[string]bool{} // by guest: the next line follows the echo
		err := v.eachLine(ctx, func(guest, line string) {
			// With more lines, the first may be meant for a login prompt.
			echo, _, more := strings.Cut(strings.TrimLeft(scenario.Expand(s.Type, v.varsOf(guest)), "\n"), "\n")
			prompt, echoed := strings.CutSuffix(line, echo)
			refused := follows[guest] && (unknown.MatchString(line) || cannotRun.MatchString(line))
			if refused || echoed && !more && strings.HasSuffix(prompt, " login: ") {
				v.doubt(verdict.Describe("load", s.Name, guest, "the console shows "+verdict.Quote(line)))
			}
			follows[guest] = echoed || follows[guest] && (line == "" || line[0] == '[') // [1] 42
		})
		if fault.ClassOf(err) == fault.NoSpace { // otherwise, what cannot be read shows no mistake
			v.doubt(oneLine(err.Error()))
		}
	}
}
