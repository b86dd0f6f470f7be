package typed

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// Text returns the content of a text file as UTF-8 without a byte order mark. Editors on Windows add
// such a mark, and PowerShell writes UTF-16.
func Text(data []byte) []byte {
	for mark, order := range map[string]binary.ByteOrder{"\xff\xfe": binary.LittleEndian, "\xfe\xff": binary.BigEndian} {
		if rest, marked := bytes.CutPrefix(data, []byte(mark)); marked && len(rest)%2 == 0 {
			units := make([]uint16, len(rest)/2)
			for i := range units {
				units[i] = order.Uint16(rest[2*i:])
			}
			return []byte(string(utf16.Decode(units)))
		}
	}
	return bytes.TrimPrefix(data, []byte("\ufeff"))
}

// odd is a class of blanks that YAML takes for letters. They come with text that is copied from web
// pages and mail.
const odd = `\x{a0}\x{2000}-\x{200b}\x{202f}\x{3000}\x{feff}`

var (
	oddForm = regexp.MustCompile(`[` + odd + `]`)
	// tokenForm matches a quoted value with the punctuation before it, or a run of blanks.
	tokenForm = regexp.MustCompile(`[:,\[{-][ \t` + odd + `]*(?:"(?:[^"\\\n]|\\.)*"|'[^'\n]*')|[ \t` + odd + `]+`)
)

// YAML is Text for a YAML file. It also turns no-break spaces and their like into spaces where they
// indent a line, end it, or stand beside punctuation. Inside a value they stay, and so does all the text of a
// block scalar. Lines keep their numbers.
func YAML(data []byte) []byte {
	if data = Text(data); !utf8.Valid(data) || !oddForm.Match(data) {
		return data
	}
	return repairAroundScalars(data)
}

// repairBlanks does the work of YAML for a line, or for the part of one that is outside a quoted value.
func repairBlanks(data []byte) []byte {
	var out []byte
	done := 0
	for _, at := range tokenForm.FindAllIndex(data, -1) {
		from, to := at[0], at[1]
		if quoted := bytes.IndexAny(data[from:to], `"'`); quoted >= 0 {
			to = from + quoted
		} else if from > 0 && to < len(data) && !isAny(data[from-1], "\r\n:,[{-") && !isAny(data[to], "\r\n:,]}#") {
			continue
		}
		out = append(append(out, data[done:from]...), oddForm.ReplaceAllFunc(data[from:to], plainBlank)...)
		done = to
	}
	return append(out, data[done:]...)
}

// PEM is Text for a file with keys or certificates. It also removes the indentation and the odd blanks
// that they get when they are pasted, and the byte order marks of files that were concatenated.
func PEM(data []byte) []byte {
	var out []byte
	for line := range bytes.Lines(oddForm.ReplaceAllFunc(Text(data), plainBlank)) {
		out = append(append(out, bytes.TrimSpace(line)...), '\n')
	}
	return out
}

func isAny(c byte, of string) bool { return strings.IndexByte(of, c) >= 0 }

func plainBlank(b []byte) []byte {
	if s := string(b); s == "\u200b" || s == "\ufeff" { // they have no width
		return nil
	}
	return []byte(" ")
}

// syntaxForm finds the line number in an error of the YAML library, which reports it only in the text.
var syntaxForm = regexp.MustCompile(`^line (\d+): (.*)$`)

var (
	tabForm     = regexp.MustCompile(`(?m)^ *\t[ \t]*[^ \t\r\n#]`)
	bracketForm = regexp.MustCompile(`(?m)^[^#\n]*?[\[{][^#\n"']*?\w\[[0-9]`)
	crampedForm = regexp.MustCompile(`(?m)^ *[a-z_]+(:[^\s]|[ \t]*=)`)
	aliasForm   = regexp.MustCompile(`#.*|\*([\w-]+)`)
	fenceForm   = regexp.MustCompile("(?m)^```")
)

// Syntax explains an error with which the YAML library has refused data. The library's words and line
// often do not point to the cause, so Syntax looks for the usual ones.
func Syntax(data []byte, err error) (line int, reason string) {
	line, reason = 1, strings.ReplaceAll(strings.TrimPrefix(err.Error(), "yaml: "), "\n", " ")
	if m := syntaxForm.FindStringSubmatch(reason); m != nil {
		line, _ = strconv.Atoi(m[1]) // the library has formatted it
		reason = m[2]
	}
	data = []byte(strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(Text(data))))
	lineAt := func(offset int) int { return 1 + bytes.Count(data[:offset], []byte("\n")) }
	if !utf8.Valid(data) {
		valid := 0
		for r, size := utf8.DecodeRune(data); r != utf8.RuneError || size > 1; r, size = utf8.DecodeRune(data[valid:]) {
			valid += size
		}
		return lineAt(valid), "the text is not UTF-8; save the file with that encoding"
	}
	if name, unknown := strings.CutPrefix(strings.TrimSuffix(reason, "' referenced"), "unknown anchor '"); unknown {
		for _, at := range aliasForm.FindAllSubmatchIndex(data, -1) { // the library names no line
			if at[2] >= 0 && string(data[at[2]:at[3]]) == name {
				line = lineAt(at[0])
				break
			}
		}
		return line, fmt.Sprintf("the alias *%.60s has no anchor before it; put text that begins with * in quotes", name)
	}
	for _, usual := range []struct {
		form   *regexp.Regexp
		advice string
	}{
		{fenceForm, "is a Markdown fence; remove it"},
		{tabForm, "is indented with a tab; use spaces"},
		{bracketForm, `has a range inside [ ] or { }; put it in quotes, as in "cn[1-4]"`},
		{crampedForm, "needs a colon and a space after its key"},
	} {
		for _, at := range usual.form.FindAllIndex(data, 100) {
			if near := lineAt(at[0]); near >= line-1 && near <= line+2 {
				return line, reason + " (line " + strconv.Itoa(near) + " " + usual.advice + ")"
			}
		}
	}
	return line, reason
}
