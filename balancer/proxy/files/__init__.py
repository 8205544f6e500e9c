"""Responses with files of a folder, and requests for the PHP scripts in it.

`folder` decides how to answer a request, `file_responses` describes the response, and `file_stream` sends the content.
`internal_files` sends the files that backends name in their responses, and `folder_listing` the listings of folders.
`guarded_files` applies the guards of a file that is reached by another path than its own.
`balancer/proxy/files/disk/` finds the files and keeps small ones in memory.
"""
