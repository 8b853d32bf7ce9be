package httpserver

import (
	"net/http"
	"strings"
)

// rejectUncleanArguments returns status 400 for a change whose path has an empty or relative segment
// below a subtree route. These segments are arguments, such as label values or a rule namespace.
// http.ServeMux would remove them, and redirect the request with its method and body to another object.
func rejectUncleanArguments(routes []Route, next http.Handler) http.Handler {
	var subtrees []string
	for _, r := range routes {
		if strings.HasSuffix(r.Path, "/") && !r.ReadOnly {
			subtrees = append(subtrees, r.Path)
		}
	}

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet && isUnclean(r.URL.Path) {
			path := r.URL.EscapedPath()
			for _, subtree := range subtrees {
				if _, arguments, ok := strings.Cut(path, subtree); ok && isUnclean("/"+arguments) {
					http.Error(w, `the path has a segment that is empty, "." or ".."`, http.StatusBadRequest)
					return
				}
			}
		}
		next.ServeHTTP(w, r)
	})
}

func isUnclean(path string) bool {
	for segment := range strings.SplitSeq(path, "/") {
		if segment == "." || segment == ".." {
			return true
		}
	}
	return strings.Contains(path, "//")
}
