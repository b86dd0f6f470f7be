package typed

import (
	"bytes"
	"regexp"
	"unicode/utf8"
)

const (
	anyBlank = `[ \t` + odd + `]`
	// lineBreaks are those of the YAML library.
	lineBreaks = "\r\n\u0085\u2028\u2029"
	inQuotes   = `"(?:[^"\\]|\\(?s:.))*"|'(?:[^']|'')*'`
)

var (
	indentForm = regexp.MustCompile(`^` + anyBlank + `*`)
	// entryForm matches what precedes a value on its line: indentation, dashes, a key, an anchor and a tag. Its groups
	// are the last dash and the key.
	entryForm = regexp.MustCompile(`^` + anyBlank + `*(?:([-?:])(?:` + anyBlank + `+|$))*` +
		`(?:(` + inQuotes + `|[^\s#"'\[{|>` + odd + `].*?)` + anyBlank + `*:(?:` + anyBlank + `+|$))?` +
		`(?:[&!][^\s` + odd + `]*` + anyBlank + `+)*`)
	// headerForm matches the header of a block scalar. Its group is the indentation indicator.
	headerForm = regexp.MustCompile(`^[|>][-+]?([1-9])?[-+]?` + anyBlank + `*(?:#.*)?$`)
	quotedForm = regexp.MustCompile(`^(?:` + inQuotes + `)`)
)

// repairAroundScalars is repairBlanks for a whole file. Of block scalars and of quoted values with several lines, it
// repairs only the indentation. The library cannot say where these are, because it may refuse the file as it is.
func repairAroundScalars(data []byte) []byte {
	var out []byte
	parent := -1 // the column of the last key or dash
	for len(data) > 0 {
		line, whole := firstLine(data)
		entry := entryForm.FindSubmatchIndex(line)
		if at := max(entry[2], entry[4]); at >= 0 {
			parent = utf8.RuneCount(plainBlanks(line[:at]))
		}
		value := entry[1]
		if end := value + len(quotedForm.Find(data[value:])); end > len(line) {
			out = appendQuoted(append(out, repairBlanks(line[:value])...), data[value:end])
			_, whole = firstLine(data[end:])
			out, data = append(out, repairBlanks(whole)...), data[end+len(whole):]
			continue
		}
		out, data = append(out, repairBlanks(whole)...), data[len(whole):]
		if header := headerForm.FindSubmatch(line[value:]); header != nil {
			indent := 0
			if header[1] != nil {
				indent = max(parent, 0) + int(header[1][0]-'0')
			}
			out, data = appendBlock(out, data, max(parent, 0), indent)
		}
	}
	return out
}

// firstLine returns the first line of data without and with its break. CR LF counts as two.
func firstLine(data []byte) (line, whole []byte) {
	end := bytes.IndexAny(data, lineBreaks)
	if end < 0 {
		return data, data
	}
	_, size := utf8.DecodeRune(data[end:])
	return data[:end], data[:end+size]
}

func appendQuoted(out, value []byte) []byte {
	for len(value) > 0 {
		_, whole := firstLine(value)
		blanks := indentForm.Find(whole)
		out, value = append(append(out, plainBlanks(blanks)...), whole[len(blanks):]...), value[len(whole):]
	}
	return out
}

// appendBlock appends the lines of the block scalar with which data begins, and returns the rest of data. If indent is
// 0, the first line that is not empty sets it.
func appendBlock(out, data []byte, parent, indent int) (_, rest []byte) {
	for len(data) > 0 {
		line, whole := firstLine(data)
		blanks := indentForm.Find(line)
		empty := len(blanks) == len(line)
		if spaces := len(line) - len(bytes.TrimLeft(line, " ")); indent == 0 && spaces > parent && spaces < len(line) {
			indent = spaces // YAML reads the line as it is, so an odd blank behind the spaces is text
		} else if indent == 0 && !empty {
			indent = max(len(plainBlanks(blanks)), parent+1)
		}
		var margin []byte
		taken := 0
		for taken < len(blanks) && (indent == 0 || len(margin) < indent) {
			_, size := utf8.DecodeRune(blanks[taken:])
			margin, taken = append(margin, plainBlanks(blanks[taken:taken+size])...), taken+size
		}
		if len(margin) < indent && !empty {
			break
		}
		if !bytes.Equal(margin, blanks[:taken]) { // whatever has spoilt the margin has spoilt the text's indentation
			margin, taken = plainBlanks(blanks), len(blanks)
		}
		out, data = append(append(out, margin...), whole[taken:]...), data[len(whole):]
	}
	return out, data
}

func plainBlanks(b []byte) []byte { return oddForm.ReplaceAllFunc(b, plainBlank) }
