#compdef PROGRAM
_PROGRAM() {
    local -a found
    found=(${(f)"$(PROGRAM __complete -- "${(@)words[2,CURRENT]}" 2>/dev/null)"})
    (( $#found )) && compadd -a found || _files
}
compdef _PROGRAM PROGRAM
