from tests.forms import select_form

select_form()
