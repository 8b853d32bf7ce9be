package otlp

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"math"
	"strconv"
	"strings"

	"github.com/go-json-experiment/json/jsontext"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// maxIntegerDigits is the number of digits of the largest integer of 64 bits.
const maxIntegerDigits = 20

// appendScalar appends the protobuf encoding of a JSON value, without a tag or a length. text is the value, or its
// contents if isString is true. It returns false if the value does not fit the field. See
// https://protobuf.dev/programming-guides/json/ for the rules.
func appendScalar(out []byte, f *jsonField, text []byte, isString bool) (_ []byte, ok bool) {
	var bits uint64
	switch {
	case f.kind == protoreflect.StringKind:
		return append(out, text...), isString
	case f.kind == protoreflect.BytesKind:
		out, err := appendBytes(out, text, f.isID)
		return out, isString && err == nil
	case f.kind == protoreflect.BoolKind:
		bits = protowire.EncodeBool(string(text) == "true")
		ok = !isString && (bits == 1 || string(text) == "false")
	case f.kind == protoreflect.EnumKind && isString: // An unknown name is ignored, like an unknown field.
		if value := f.enum.ByName(protoreflect.Name(text)); value != nil {
			bits = uint64(value.Number())
		}
		ok = true
	case f.kind == protoreflect.DoubleKind:
		bits, ok = parseDouble(text, isString)
	default:
		bits, ok = parseInteger(text, f.kind)
	}

	if f.wireType == protowire.Fixed64Type {
		return protowire.AppendFixed64(out, bits), ok
	}
	return protowire.AppendVarint(out, bits), ok
}

func appendBytes(out, text []byte, isID bool) ([]byte, error) {
	if isID {
		return hex.AppendDecode(out, text)
	}
	padded, raw := base64.StdEncoding, base64.RawStdEncoding
	if bytes.ContainsAny(text, "-_") {
		padded, raw = base64.URLEncoding, base64.RawURLEncoding
	}
	if len(text)%4 != 0 {
		return raw.AppendDecode(out, text)
	}
	return padded.AppendDecode(out, text)
}

// parseDouble returns the bits of a double.
func parseDouble(text []byte, isString bool) (bits uint64, ok bool) {
	isSpecial := string(text) == "NaN" || string(text) == "Infinity" || string(text) == "-Infinity"
	if isString && !isSpecial && !isNumber(text) {
		return 0, false
	}
	v, err := strconv.ParseFloat(string(text), 64)
	return math.Float64bits(v), err == nil
}

// parseInteger returns the bits that encode an integer of the given kind.
func parseInteger(text []byte, kind protoreflect.Kind) (bits uint64, ok bool) {
	if !isPlainInteger(text) {
		if !isNumber(text) {
			return 0, false
		}
		text = []byte(withoutExponent(string(text)))
	}

	var (
		n   int64
		err error
	)
	switch kind {
	case protoreflect.Uint64Kind, protoreflect.Fixed64Kind:
		bits, err = strconv.ParseUint(string(text), 10, 64)
	case protoreflect.Uint32Kind:
		bits, err = strconv.ParseUint(string(text), 10, 32)
	case protoreflect.Int64Kind, protoreflect.Sfixed64Kind:
		n, err = strconv.ParseInt(string(text), 10, 64)
		bits = uint64(n)
	case protoreflect.Sint32Kind:
		n, err = strconv.ParseInt(string(text), 10, 32)
		bits = protowire.EncodeZigZag(n)
	default: // int32 and enumerations
		n, err = strconv.ParseInt(string(text), 10, 32)
		bits = uint64(n)
	}
	return bits, err == nil
}

// isPlainInteger reports whether text is a JSON number that has only digits.
func isPlainInteger(text []byte) bool {
	for _, c := range text {
		if !isDigit(c) {
			return false
		}
	}
	return len(text) == 1 || len(text) > 1 && text[0] != '0'
}

// isNumber reports whether text is a JSON number.
func isNumber(text []byte) bool {
	return len(text) > 0 && (text[0] == '-' || isDigit(text[0])) && isDigit(text[len(text)-1]) &&
		jsontext.Value(text).IsValid()
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }

// withoutExponent spells a JSON number such as -1.5e3 as an integer. It returns "" if the number has a fraction,
// or is far too large.
func withoutExponent(number string) string {
	mantissa, exponent, hasExponent := strings.Cut(strings.ToLower(number), "e")
	whole, fraction, _ := strings.Cut(mantissa, ".")
	digits := strings.TrimRight(whole+fraction, "0")
	if digits == "" || digits == "-" {
		return "0"
	}

	zeros := int64(len(whole) - len(digits))
	if hasExponent {
		shift, _ := strconv.ParseInt(exponent, 10, 32) // An overflow returns the nearest value.
		zeros += shift
	}
	if zeros < 0 || zeros > maxIntegerDigits {
		return ""
	}
	return digits + strings.Repeat("0", int(zeros))
}
