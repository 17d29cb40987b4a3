Register-ArgumentCompleter -Native -CommandName 'PROGRAM' -ScriptBlock {
    param($word, $line, $cursor)
    $before = @($line.CommandElements | Select-Object -Skip 1 |
        Where-Object { $_.Extent.EndOffset -lt $cursor } | ForEach-Object { "$_" })
    # Before 7.3 an empty word reaches a program only with quotes of its own.
    if ($word -eq '' -and $PSVersionTable.PSVersion -lt [version]'7.3') { $word = '""' }
    & 'PROGRAM' __complete '--' @before $word 2>$null | ForEach-Object {
        [System.Management.Automation.CompletionResult]::new($_)
    }
}
