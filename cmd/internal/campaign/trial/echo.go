package trial

import (
	"regexp"
	"slices"
	"strings"
	"sync"
)

// keyboard remembers the lines that were typed at a console.
type keyboard struct {
	mu    sync.Mutex
	lines []string // only grows; guarded by mu
}

// add returns the number of earlier lines.
func (k *keyboard) add(input string) (earlier int) {
	k.mu.Lock()
	defer k.mu.Unlock()
	earlier = len(k.lines)
	k.lines = append(k.lines, linesOf(input)...)
	return earlier
}

func linesOf(input string) []string {
	return strings.FieldsFunc(input, func(c rune) bool { return c == '\n' })
}

// ends reports whether a line ends with one that was typed, and so may be its echo after any prompt.
func (k *keyboard) ends(line string) bool {
	return slices.ContainsFunc(k.typed(), func(typed string) bool { return strings.HasSuffix(line, typed) })
}

func (k *keyboard) typed() []string {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.lines
}

// echoes tells the echo of typed lines from the output of programs, for one reader of a console. A terminal echoes each
// line once. A line editor may show it again after its prompt, and break it at the terminal's width.
type echoes struct {
	keyboard *keyboard
	known    int            // lines of the keyboard that are in due
	due      map[string]int // how many echoes of a line are still to come
	rest     string         // of an echo that was broken
	torn     map[string]int // how much of a line that is due may have been shown between the output of programs
}

// echoesAfter is for a reader that begins when so many lines had been typed.
func (k *keyboard) echoesAfter(earlier int) *echoes {
	e := &echoes{keyboard: k, known: earlier, due: map[string]int{}, torn: map[string]int{}}
	for _, line := range k.typed()[:earlier] {
		e.due[line] = 0
	}
	return e
}

// mayBeBroken reports whether a line can fill a terminal, and has enough text after its prompt to rule out chance.
func mayBeBroken(line, text string) bool { return len(line) >= 40 && len(text) >= 8 }

var (
	promptEnd = regexp.MustCompile(`[#$>%] `)
	// unwrap removes what readline writes where a line wraps.
	unwrap = strings.NewReplacer(" \r", "", "\r", "")
)

// strip must see each line of the console once. Of an echo, it returns what a program may have printed before it.
func (e *echoes) strip(line string) (output string, echo bool) {
	for _, typed := range e.keyboard.typed()[e.known:] {
		e.due[typed]++
		e.known++
	}
	shown := unwrap.Replace(line)
	if rest, continues := strings.CutPrefix(e.rest, shown); continues && shown != "" {
		e.rest = rest
		return "", true
	}
	longest := ""
	for typed, due := range e.due {
		if due > 0 && len(typed) > len(longest) && strings.HasSuffix(shown, typed) {
			longest = typed
		}
	}
	for _, prompt := range promptEnd.FindAllStringIndex(shown, -1) {
		if after := shown[prompt[1]:]; len(after) >= len(longest) && e.begins(after, mayBeBroken(shown, after)) {
			return shown[:prompt[0]], true
		}
	}
	// The prompt may precede the rewind, or the place where the reader has begun.
	if _, whole := e.due[shown]; !whole && e.begins(shown, mayBeBroken(shown, shown)) {
		return "", true
	}
	if longest == "" {
		if e.endsTorn(shown) {
			return "", true
		}
		if rest, torn := e.behindPrinter(shown); torn {
			return rest, true
		}
		return line, false
	}
	e.due[longest]--
	return strings.TrimSuffix(shown, longest), true
}

// endsTorn follows echoes into which a program has printed its lines, and reports whether a line is the end of one. The
// earlier pieces count as output, because until then they may be an answer that repeats a part of its request.
func (e *echoes) endsTorn(line string) bool {
	for typed, due := range e.due {
		shown := e.torn[typed]
		if delete(e.torn, typed); due == 0 {
			continue
		}
		if shown > 0 && line != "" && strings.HasSuffix(typed, line) && len(typed)-len(line) <= shown {
			e.due[typed]--
			return true
		}
		for at := range shown + 1 { // the output may have begun like the next piece
			shown = max(shown, at+commonPrefix(line, typed[at:]))
		}
		for _, prompt := range promptEnd.FindAllStringIndex(line, -1) {
			shown = max(shown, commonPrefix(line[prompt[1]:], typed))
		}
		if shown < len(typed) { // or no piece remains, and what looks like one is output
			e.torn[typed] = shown
		}
	}
	return false
}

var printer = regexp.MustCompile(`\b(echo|printf) .`)

// behindPrinter finds the piece of a torn echo that quotes what its line is going to print, and returns what a program
// has printed behind it.
func (e *echoes) behindPrinter(line string) (rest string, found bool) {
	at := printer.FindStringIndex(line)
	for typed, due := range e.due {
		if at == nil || due == 0 {
			continue
		}
		if i := strings.Index(typed, line[at[0]:at[1]]); i >= 0 {
			return line[at[0]+commonPrefix(line[at[0]:], typed[i:]):], true
		}
	}
	return "", false
}

func commonPrefix(a, b string) (n int) {
	for n < min(len(a), len(b)) && a[n] == b[n] {
		n++
	}
	return n
}

// begins reports whether the text after a prompt is a typed line or, if it may be broken, the beginning of one. Of
// several, it prefers the first that is due.
func (e *echoes) begins(text string, broken bool) bool {
	found := ""
	for _, typed := range e.keyboard.typed()[:e.known] {
		if fits := typed == text || broken && strings.HasPrefix(typed, text); fits && e.due[found] == 0 {
			found = typed
		}
	}
	if found != "" {
		e.due[found], e.rest = max(e.due[found]-1, 0), found[len(text):]
	}
	return found != ""
}

// matchesBeside reports whether a pattern matches the line of an echo, and the echo does not explain that. So output
// that only looks like an echo hides no forbidden text.
func matchesBeside(pattern *regexp.Regexp, line, before string) bool {
	return pattern.MatchString(line) &&
		(before != "" && pattern.MatchString(before) || !pattern.MatchString(strings.TrimPrefix(line, before)))
}
