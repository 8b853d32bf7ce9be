package distributor

import (
	"reflect"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/require"
)

// eachValue calls visit for each field of v that is not a struct, including nested fields.
func eachValue(v reflect.Value, path string, visit func(path string, v reflect.Value)) {
	if v.Kind() != reflect.Struct {
		visit(path, reflect.NewAt(v.Type(), unsafe.Pointer(v.UnsafeAddr())).Elem())
		return
	}
	for i := range v.NumField() {
		eachValue(v.Field(i), path+"."+v.Type().Field(i).Name, visit)
	}
}

func TestResetKeepsOnlyBuffers(t *testing.T) {
	var r request
	eachValue(reflect.ValueOf(&r).Elem(), "", func(_ string, v reflect.Value) {
		switch {
		case v.Kind() == reflect.Bool:
			v.SetBool(true)
		case v.Kind() == reflect.String:
			v.SetString("x")
		case v.Kind() == reflect.Pointer:
			v.Set(reflect.New(v.Type().Elem()))
		case v.CanInt():
			v.SetInt(1)
		case v.CanUint():
			v.SetUint(1)
		}
	})
	r.forwarder.result.Reset() // Each push resets its result.
	r.forwarder.retryResult.Reset()

	r.reset()
	var kept []string
	eachValue(reflect.ValueOf(&r).Elem(), "", func(path string, v reflect.Value) {
		if !v.IsZero() {
			kept = append(kept, path)
		}
	})
	require.Equal(t, []string{".payload.bodyBuffers.peakBytes"}, kept)
}
